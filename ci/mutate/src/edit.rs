//! Finds and replaces Rust code, ignoring comments, whitespace and trailing commas.

use crate::Result;
use crate::tokens::{Token, tokenize};

/// Returns `source` with the only occurrence of `find` replaced.
pub(crate) fn replace_once(source: &str, find: &str, replacement: &str) -> Result<String> {
    let (code, pattern) = (tokenize(source), tokenize(find));
    let first = pattern.first().ok_or("`find` contains no code")?;
    if pattern.iter().map(|token| token.text).eq(tokenize(replacement).iter().map(|token| token.text)) {
        return Err("`find` and `replace` are the same code".into());
    }
    let matches: Vec<_> = (0..code.len())
        .filter(|&at| code[at].text == first.text)
        .filter_map(|at| Some(code[at].span.start..match_prefix(&code[at..], &pattern)?))
        .collect();
    match matches.as_slice() {
        [] => Err("the code in `find` does not occur".into()),
        // The line break ends a line comment in the replacement.
        [span] => Ok(format!("{}{replacement}\n{}", &source[..span.start], &source[span.end..])),
        _ => {
            let lines: Vec<_> = matches.iter().map(|span| source[..span.start].split('\n').count()).collect();
            Err(format!("the code in `find` occurs on lines {lines:?}; add surrounding code").into())
        }
    }
}

/// Returns the byte offset at which the match ends, if `code` starts with `pattern`.
fn match_prefix(mut code: &[Token<'_>], mut pattern: &[Token<'_>]) -> Option<usize> {
    let closes = |token: &Token<'_>| matches!(token.text, ")" | "]" | "}");
    let mut end = None;
    while let Some(expected) = pattern.first() {
        let found = code.first()?;
        if found.text == expected.text {
            end = Some(found.span.end);
            (code, pattern) = (&code[1..], &pattern[1..]);
        } else if found.text == "," && closes(expected) {
            // rustfmt adds and removes trailing commas when it rewraps a list.
            code = &code[1..];
        } else if expected.text == "," && closes(found) {
            pattern = &pattern[1..];
        } else {
            return None;
        }
    }
    end
}

#[cfg(test)]
mod tests {
    use super::replace_once;

    fn error(source: &str, find: &str, replacement: &str) -> String {
        replace_once(source, find, replacement).unwrap_err().to_string()
    }

    #[test]
    fn comments_whitespace_and_trailing_commas_are_ignored() {
        let forms = ["f(a, b)", "f(\r\n\ta, // it's «a»\r\n\tb,\r\n)", "f /* x /* y */ */ (a,b)"];
        for source in forms {
            for find in forms {
                assert_eq!(replace_once(&format!("x; {source};"), find, "g()").unwrap(), "x; g()\n;");
            }
        }
    }

    #[test]
    fn comments_literals_and_longer_names_do_not_match() {
        let others = "/// f(a)\nlet _: &'a str = (\"// f(a)\", r#\"\" f(a)\"#, '\"'); off(a); f(a, b);";
        assert_eq!(replace_once(&format!("{others}f(a)"), "f(a)", "").unwrap(), format!("{others}\n"));
        assert!(error("f(\"a b\")", "f(\"ab\")", "").contains("does not occur"));
    }

    #[test]
    fn missing_ambiguous_and_empty_edits_are_refused() {
        assert!(error("f(a", "f(a)", "").contains("does not occur"));
        assert!(error("f(a);\n\n  f( a );", "f(a)", "").contains("lines [1, 3]"));
        assert!(error("f(a)", "// f(a)", "").contains("no code"));
        assert!(error("f(a)", "f(a)", "f( a ) // weaker").contains("the same code"));
    }
}
