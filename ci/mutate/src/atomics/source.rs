//! Lists the atomic operations in a source file.
//!
//! This reads tokens, because most operations are arguments of the macro `step!`, which a parser leaves
//! unparsed. An operation is a call of an atomic method or of `fence` that names its orderings. An ordering
//! that is written anywhere else, or imported, is an error, so that none can reach an operation unnoticed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::operation::{Operation, Ordering};
use crate::Result;
use crate::tokens::{Token, tokenize};

/// What one file contains.
#[derive(Debug)]
pub(super) struct Scanned {
    /// The operations of the product code, in order.
    pub(super) operations: Vec<Operation>,
    /// The locations of the operations that are compiled only for tests.
    pub(super) test_locations: Vec<String>,
}

/// Returns the operations in `source`, which is the text of `file`.
pub(super) fn scan(file: &str, source: &str) -> Result<Scanned> {
    let code = Code::new(source).map_err(|error| format!("{file}: {error}"))?;
    let test_items = code.test_items();
    let is_test_code = |at: usize| test_items.iter().any(|item| item.contains(&at));

    let mut scanned = Scanned { operations: Vec::new(), test_locations: Vec::new() };
    let mut passed_orderings = BTreeSet::new();
    let mut uses_of_name = BTreeMap::<String, usize>::new();
    for at in 0..code.tokens.len() {
        let arguments = code.ordering_arguments(at);
        if arguments.is_empty() {
            continue;
        }
        passed_orderings.extend(arguments.iter().copied());

        let (line, column) = code.position(code.start_of_call(at));
        let mut operation = Operation {
            file: file.to_owned(),
            line,
            column,
            name: code.name_of_call(at),
            method: code.text(at).to_owned(),
            orderings: arguments
                .iter()
                .filter_map(|&argument| Ordering::parse(code.text(argument)))
                .collect(),
        };
        if is_test_code(at) {
            scanned.test_locations.push(operation.location());
            continue;
        }

        let uses = uses_of_name.entry(operation.name.clone()).or_default();
        *uses += 1;
        if *uses > 1 {
            operation.name = format!("{} #{uses}", operation.name);
        }
        scanned.operations.push(operation);
    }

    let is_stray =
        |at: &usize| code.is_qualified_ordering(*at) && !passed_orderings.contains(at) && !is_test_code(*at);
    if let Some(stray) = (0..code.tokens.len()).find(is_stray) {
        let (line, _) = code.position(stray);
        return Err(format!("{file}:{line}: an ordering must be written in the call of its operation").into());
    }
    Ok(scanned)
}

fn is_atomic_function(name: &str) -> bool {
    const NAMES: [&str; 6] = ["load", "store", "swap", "update", "try_update", "fence"];
    NAMES.contains(&name) || name.starts_with("fetch_") || name.starts_with("compare_")
}

/// The tokens of a file. Methods take and return indexes of tokens.
struct Code<'a> {
    source: &'a str,
    tokens: Vec<Token<'a>>,
    /// For a bracket, the matching bracket. For any other token, the token itself.
    partners: Vec<usize>,
}

impl<'a> Code<'a> {
    fn new(source: &'a str) -> Result<Self> {
        let tokens = tokenize(source);
        let mut partners: Vec<_> = (0..tokens.len()).collect();
        let mut open = Vec::new();
        for (at, token) in tokens.iter().enumerate() {
            match token.text {
                "(" | "[" | "{" => open.push(at),
                ")" | "]" | "}" => partners.swap(at, open.pop().ok_or("a bracket is closed but not opened")?),
                _ => {}
            }
        }

        if !open.is_empty() {
            return Err("a bracket is opened but not closed".into());
        }
        Ok(Self { source, tokens, partners })
    }

    /// Returns the text of a token, or "" outside the file.
    fn text(&self, at: usize) -> &'a str {
        self.tokens.get(at).map_or("", |token| token.text)
    }

    fn starts_with(&self, at: usize, texts: &[&str]) -> bool {
        texts.iter().enumerate().all(|(offset, text)| self.text(at + offset) == *text)
    }

    fn follows(&self, at: usize, texts: &[&str]) -> bool {
        at.checked_sub(texts.len()).is_some_and(|start| self.starts_with(start, texts))
    }

    /// Returns the line and column of a token, counted from 1.
    fn position(&self, at: usize) -> (usize, usize) {
        let before = &self.source[..self.tokens[at].span.start];
        let in_line = before.rsplit('\n').next().unwrap_or_default();
        (before.matches('\n').count() + 1, in_line.chars().count() + 1)
    }

    /// Returns the tokens from `start` to the end of the enclosing brackets, without the contents of inner ones.
    fn siblings(&self, start: usize) -> impl Iterator<Item = usize> {
        let is_inside = |at: &usize| !matches!(self.text(*at), ")" | "]" | "}" | "");
        let next = move |&at: &usize| Some(self.partners[at] + 1).filter(is_inside);
        std::iter::successors(Some(start).filter(is_inside), next)
    }

    /// Returns `true` if a token names an ordering by a path, or imports one under a bare name.
    fn is_qualified_ordering(&self, at: usize) -> bool {
        let is_ordering = |at| Ordering::parse(self.text(at)).is_some();
        match self.text(at) {
            "*" => self.follows(at, &["Ordering", ":", ":"]) && !self.follows(at - 3, &["cmp", ":", ":"]),
            "{" => self.follows(at, &["Ordering", ":", ":"]) && self.siblings(at + 1).any(is_ordering),
            _ => is_ordering(at) && self.follows(at, &[":", ":"]),
        }
    }

    /// Returns the orderings that are passed to the atomic function at `at`, or nothing if this is no such call.
    fn ordering_arguments(&self, at: usize) -> Vec<usize> {
        if !is_atomic_function(self.text(at)) || self.text(at + 1) != "(" {
            return Vec::new();
        }
        self.siblings(at + 2).filter(|&argument| Ordering::parse(self.text(argument)).is_some()).collect()
    }

    /// Returns the token that `Location::caller` reports for a call: a method's name, or the start of a path.
    fn start_of_call(&self, mut at: usize) -> usize {
        while self.follows(at, &[":", ":"]) && at >= 3 {
            at -= 3;
        }
        at
    }

    /// Returns `function: receiver.method` for a call, with only the last name of the receiver.
    fn name_of_call(&self, at: usize) -> String {
        let function = self.enclosing_function(at).unwrap_or("static");
        if !self.follows(at, &["."]) {
            return format!("{function}: {}", self.text(at));
        }

        // Skip indexes, arguments and tuple fields. The lexer can take `0.` for one number.
        let is_name =
            |&at: &usize| self.text(at).starts_with(|first: char| first.is_alphabetic() || first == '_');
        let previous = |&at: &usize| self.partners[at].min(at).checked_sub(1);
        let receiver = std::iter::successors(previous(&at), previous).find(is_name);
        format!("{function}: {}.{}", receiver.map_or("", |at| self.text(at)), self.text(at))
    }

    /// Returns the name of the innermost function that contains a token.
    fn enclosing_function(&self, at: usize) -> Option<&'a str> {
        let is_definition = |&start: &usize| self.text(start) == "fn" && self.text(start + 1) != "(";
        let start = (0..at).rev().filter(is_definition).find(|&start| self.end_of_item(start) > at)?;
        Some(self.text(start + 1))
    }

    /// Returns the first token after the item or statement that begins at `start`.
    fn end_of_item(&self, start: usize) -> usize {
        let mut end = start;
        for at in self.siblings(start) {
            end = self.partners[at] + 1;
            if matches!(self.text(at), ";" | "{") {
                break;
            }
        }
        end
    }

    /// Returns the first token after the item, statement or field that the attribute at `start` belongs to.
    fn end_of_attributed(&self, start: usize) -> usize {
        let end = self.end_of_item(start);
        let siblings = || self.siblings(start).take_while(|&at| at < end);

        // A comma ends a field or a match arm, but also occurs in the generics of an item.
        let is_item = |at| matches!(self.text(at), "fn" | "impl" | "struct" | "enum" | "trait");
        let comma = siblings().take_while(|&at| !is_item(at)).find(|&at| self.text(at) == ",");
        comma.unwrap_or(end)
    }

    /// Returns the items that are compiled only for tests or for `ThreadSanitizer`.
    fn test_items(&self) -> Vec<Range<usize>> {
        let is_test_attribute = |&at: &usize| {
            self.starts_with(at, &["#", "[", "cfg", "("])
                && [&["test"][..], &["tsan"], &["all", "(", "test"]]
                    .iter()
                    .any(|condition| self.starts_with(at + 4, condition))
        };
        (0..self.tokens.len()).filter(is_test_attribute).map(|at| at..self.end_of_attributed(at)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::scan;

    fn names(source: &str) -> Vec<String> {
        scan("a.rs", source).unwrap().operations.into_iter().map(|operation| operation.name).collect()
    }

    #[test]
    fn operations_are_named_by_function_receiver_and_method() {
        let source = "
            fn outer(&self, f: fn(u8)) {
                fn inner() { atomic::fence(Ordering::Acquire); }
                step!(\"a\", self.words[at + 1].load(Ordering::Acquire));
                self.life.0.store(self.get(1).next().load(Ordering::Relaxed), Ordering::Release);
                self.0.try_update(O::AcqRel, Relaxed, |word| Some(word));
                words[0].load(Ordering::Relaxed);
            }";
        let expected = [
            "inner: fence",
            "outer: words.load",
            "outer: life.store",
            "outer: next.load",
            "outer: self.try_update",
            "outer: words.load #2",
        ];
        assert_eq!(names(source), expected);
    }

    #[test]
    fn location_is_that_of_the_method_or_of_the_path() {
        let source = "fn f() {\n  /* é */ a\n    .load(Ordering::Relaxed);\n/* é */ atomic::fence(Ordering::Acquire);\n}";
        let locations: Vec<_> =
            scan("a.rs", source).unwrap().operations.iter().map(super::Operation::location).collect();
        assert_eq!(locations, ["a.rs:3:6", "a.rs:4:9"]);
    }

    #[test]
    fn comments_strings_and_other_calls_are_not_operations() {
        let source = "
            use std::cmp::Ordering::{Equal, Less};
            use std::cmp::Ordering::*;
            /// a.load(Ordering::Acquire)
            fn f(acquire: Acquire<T>) { v.swap(0, 1); g(\"a.load(Ordering::Acquire)\"); h(Ordering::Less); }";
        assert_eq!(names(source), [""; 0]);
    }

    #[test]
    fn only_the_item_after_a_test_attribute_is_left_out() {
        let source = "
            #[cfg(test)]
            mod tests;
            fn first() { a.load(Ordering::Relaxed); }
            #[cfg(all(test, loom))]
            impl<A, B> Pair<A, B> { fn hidden() { b.load(Ordering::Relaxed); } }
            #[cfg(not(all(test, loom)))]
            fn second() {
                #[cfg(tsan)]
                c.load(Ordering::Acquire);
                Pair {
                    #[cfg(test)]
                    left: d.load(Ordering::Relaxed),
                    right: e.load(Ordering::Relaxed),
                }
            }";
        assert_eq!(names(source), ["first: a.load", "second: e.load"]);
        assert_eq!(scan("a.rs", source).unwrap().test_locations.len(), 3);
    }

    #[test]
    fn ordering_outside_an_operation_is_refused() {
        let sources = [
            "const STRONG: Ordering = Ordering::Acquire;",
            "use atomic::Ordering::{Acquire, Relaxed};",
            "use atomic::Ordering::*;",
            "use atomic::Ordering as O; fn f() { helper(&a, O::Release); }",
            "fn f() { helper(&a, Ordering::Release); }",
            "fn f() { a.load(if b { Ordering::Acquire } else { Ordering::Relaxed }); }",
        ];
        for source in sources {
            let error = scan("a.rs", source).unwrap_err().to_string();
            assert_eq!(error, "a.rs:1: an ordering must be written in the call of its operation");
        }
    }
}
