//! The links of the manual, and the files that it names.

use trine_repo_checks::{Page, quoted, root};

#[test]
fn every_link_leads_somewhere() {
    let pages = Page::all();
    assert!(pages.len() >= 10, "{} pages", pages.len());
    for page in &pages {
        let folder = root().join(&page.name).parent().expect("a folder").to_path_buf();
        for link in page.links() {
            if link.starts_with("http") {
                continue;
            }
            let (path, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let file = if path.is_empty() { root().join(&page.name) } else { folder.join(path) };
            let file = file.canonicalize().unwrap_or_else(|error| panic!("{}: {link}: {error}", page.name));
            if anchor.is_empty() {
                continue;
            }
            let name = file.strip_prefix(root().canonicalize().expect("the root")).expect("a file of the repository");
            let anchors = Page::read(name.to_str().expect("UTF-8")).anchors();
            assert!(anchors.iter().any(|known| known == anchor), "{}: {link}: only {anchors:?}", page.name);
        }
    }
}

/// A path may begin at the root, in the core, in the storage, or beside the path before it on the line.
#[test]
fn every_file_that_the_guides_to_the_code_name_exists() {
    assert_files_exist(&Page::read("docs/internals/architecture.md"), 50);
    assert_files_exist(&Page::read("CONTRIBUTING.md"), 10);
}

fn assert_files_exist(page: &Page, count_min: usize) {
    let mut count = 0;
    for line in page.prose() {
        let mut beside = root().to_path_buf();
        for name in quoted(line) {
            let is_path = name.contains('/') || name.ends_with(".rs");
            if !is_path || name.contains([' ', '<']) || name.starts_with("target/") {
                continue;
            }
            let folders =
                [beside, root().to_path_buf(), root().join("crates/replica/src"), root().join("crates/storage/src")];
            let found = folders.iter().map(|folder| folder.join(name)).find(|path| path.exists());
            let found = found.unwrap_or_else(|| panic!("{}: no file {name}: {line}", page.name));
            beside = found.parent().expect("a folder").to_path_buf();
            count += 1;
        }
    }
    assert!(count >= count_min, "{count} paths");
}

#[test]
fn the_readme_leads_to_every_page_through_an_index() {
    let mut listed = Vec::new();
    for folder in ["", "docs/", "docs/recipes/"] {
        let links = Page::read(&format!("{folder}README.md")).links();
        listed.extend(links.iter().map(|link| format!("{folder}{link}")));
    }
    let for_contributors = Page::read("CONTRIBUTING.md").links();
    for page in Page::all().iter().filter(|page| page.name.starts_with("docs/")) {
        if page.name.starts_with("docs/internals/") {
            assert!(for_contributors.contains(&page.name), "CONTRIBUTING.md does not list {}", page.name);
        } else {
            assert!(listed.contains(&page.name), "no README.md lists {}", page.name);
        }
    }
}

/// Errors, help texts, charts and comments name pages too, where the check of links does not look.
#[test]
fn every_page_that_the_code_names_exists() {
    let mut count = 0;
    for (name, text) in crate::tree().iter().filter(|(name, _)| !name.ends_with(".md")) {
        for (start, _) in text.match_indices("docs/") {
            let mut words = text[start..].split(|c: char| !c.is_ascii_alphanumeric() && !"/-.".contains(c));
            let path = words.next().unwrap_or_default().trim_end_matches('.');
            // The pages of the protocol lie directly in a folder of the same name.
            if path.ends_with(".md") && path.split('/').count() == 3 {
                assert!(trine_repo_checks::root().join(path).exists(), "{name} names {path}");
                count += 1;
            }
        }
    }
    assert!(count >= 20, "{count} paths");
}
