//! Checks the links between Markdown files, and the paths to the manual in sources and scripts.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

const INDEX: &str = "docs/README.md";

fn repository() -> io::Result<PathBuf> {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize()
}

/// Returns the files under `folder` in order, without build output, hidden files and symbolic links.
fn files(folder: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let (name, kind) = (entry.file_name().to_string_lossy().into_owned(), entry.file_type()?);
        let is_output = name == "target" || name.starts_with("target-") || name == "__pycache__";
        if name.starts_with('.') {
            continue;
        }
        if kind.is_dir() && !is_output {
            found.extend(files(&entry.path())?);
        } else if kind.is_file() {
            found.insert(entry.path());
        }
    }
    Ok(found)
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// The relative links of a Markdown file, and the anchors of its headings.
#[derive(Default)]
struct Page {
    links: Vec<String>,
    anchors: BTreeSet<String>,
}

impl Page {
    fn read(path: &Path) -> io::Result<Self> {
        let text = fs::read_to_string(path)?;
        let mut page = Self::default();
        let mut heading = String::new();
        for event in Parser::new_ext(&text, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. })
                    if !dest_url.contains(':') =>
                {
                    page.links.push(dest_url.into_string());
                }
                Event::Start(Tag::Heading { .. }) => heading.clear(),
                Event::Text(text) | Event::Code(text) => heading.push_str(&text),
                Event::End(TagEnd::Heading(_)) => page.add_anchor(&heading),
                _ => {}
            }
        }
        Ok(page)
    }

    /// Adds the anchor that GitHub gives `heading`. Repeated headings are numbered from 1.
    fn add_anchor(&mut self, heading: &str) {
        let mut base = heading.to_lowercase().replace(' ', "-");
        base.retain(|letter| letter.is_alphanumeric() || matches!(letter, '-' | '_'));
        let (mut anchor, mut repeats) = (base.clone(), 0);
        while !self.anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{base}-{repeats}");
        }
    }
}

/// Returns the file or folder that `link` in `page` points to, or `None` if it or its anchor is missing.
fn resolve(page: &Path, link: &str) -> Option<PathBuf> {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { page.to_owned() } else { page.parent()?.join(path) };
    let target = target.canonicalize().ok()?;
    let has_anchor = || Page::read(&target).is_ok_and(|page| page.anchors.contains(anchor));
    (anchor.is_empty() || has_anchor()).then_some(target)
}

fn describe(root: &Path, file: &Path, problem: &str) -> String {
    format!("{}: {problem}", file.strip_prefix(root).unwrap_or(file).display())
}

/// Returns the relative links that do not lead to a file, folder or heading under `root`.
fn broken_links(root: &Path) -> io::Result<Vec<String>> {
    let mut broken = Vec::new();
    for file in files(root)?.iter().filter(|file| is_markdown(file)) {
        for link in Page::read(file)?.links {
            if !resolve(file, &link).is_some_and(|target| target.starts_with(root)) {
                broken.push(describe(root, file, &link));
            }
        }
    }
    Ok(broken)
}

/// Returns the pages of the manual that its index does not link to.
fn unlisted_pages(root: &Path) -> io::Result<Vec<String>> {
    let index = root.join(INDEX);
    let listed: Vec<_> = Page::read(&index)?.links.iter().filter_map(|link| resolve(&index, link)).collect();
    let mut pages = files(&root.join("docs"))?;
    pages.retain(|page| is_markdown(page) && *page != index && !listed.contains(page));
    Ok(pages.iter().map(|page| describe(root, page, "not in the index")).collect())
}

/// Returns the paths to pages of the manual that a text file names, but that do not exist.
fn missing_paths(root: &Path) -> io::Result<Vec<String>> {
    let mut missing = Vec::new();
    for file in files(root)? {
        let Ok(text) = String::from_utf8(fs::read(&file)?) else { continue };
        for word in text.split(|letter: char| !letter.is_ascii_alphanumeric() && !"/.-_".contains(letter)) {
            // Drops a leading `../` and the full stop of a sentence. A URL then starts with its host.
            let path = word.trim_matches(['.', '/']);
            if path.starts_with("docs/") && is_markdown(Path::new(path)) && !root.join(path).is_file() {
                missing.push(describe(root, &file, path));
            }
        }
    }
    Ok(missing)
}

#[test]
fn relative_links_and_anchors_resolve() -> io::Result<()> {
    assert_eq!(broken_links(&repository()?)?, [""; 0]);
    Ok(())
}

#[test]
fn index_links_to_every_page() -> io::Result<()> {
    assert_eq!(unlisted_pages(&repository()?)?, [""; 0]);
    Ok(())
}

#[test]
fn pages_named_in_sources_and_scripts_exist() -> io::Result<()> {
    assert_eq!(missing_paths(&repository()?)?, [""; 0]);
    Ok(())
}

#[test]
fn planted_faults_are_reported() -> io::Result<()> {
    let folder = tempfile::tempdir()?;
    let root = folder.path().canonicalize()?;
    // The paths are assembled, so that the check of the repository does not find them in this file.
    let docs = "docs";
    fs::create_dir(root.join(docs))?;
    let valid = "[a](a.md#the-max_age-limit) [b](a.md#again-1) [c](#index) [d](..) [e](https://example.com)";
    let broken = "| [f](gone.md) | [g](a.md#again-2) |\n|---|---|\n| [h](#gone) | [i](../..) |";
    fs::write(root.join(INDEX), format!("# Index\n\n{valid} `[code](gone.md)`\n\n{broken}\n"))?;
    fs::write(root.join(docs).join("a.md"), "# The `max_age` limit?\n\n## Again\n\n## Again\n")?;
    fs::write(root.join(docs).join("b.md"), "# Unlisted\n")?;
    fs::write(root.join("script"), format!("# See {docs}/a.md and ../{docs}/gone.md.\n"))?;

    let links = ["gone.md", "a.md#again-2", "#gone", "../.."];
    assert_eq!(broken_links(&root)?, links.map(|link| format!("{INDEX}: {link}")));
    assert_eq!(unlisted_pages(&root)?, [format!("{docs}/b.md: not in the index")]);
    assert_eq!(missing_paths(&root)?, [format!("script: {docs}/gone.md")]);
    Ok(())
}
