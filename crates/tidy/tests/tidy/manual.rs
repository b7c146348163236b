//! The shape of the manual: it describes the current version, its guides stay short, and code names pages that exist.

use trine_tidy::{Page, root};

/// The pages on upgrades and formats, which have to tell versions apart.
const ABOUT_VERSIONS: [&str; 4] =
    ["docs/operate/upgrade.md", "docs/reference/versions.md", "docs/reference/task-format.md", "docs/internals/"];

/// About five minutes of reading, code included.
const GUIDE_WORDS_MAX: usize = 1_000;

/// Whether a line names a feature level or a release of Trine. A file name or the output of a command may have one.
fn talks_of_versions(line: &str) -> bool {
    let text = line.split('`').step_by(2).collect::<String>().to_lowercase();
    let words = Vec::from_iter(text.split_whitespace().map(|word| word.trim_matches(|c: char| !c.is_alphanumeric())));
    let is_release = |word: &&str| word.starts_with("0.") && word.split('.').count() == 3;
    let is_numbered = |pair: &[&str]| match pair[0] {
        "level" => pair[1].parse::<u8>().is_ok(),
        "version" => pair[1].starts_with("0."),
        _ => false,
    };
    text.contains("feature level") || words.iter().any(is_release) || words.windows(2).any(is_numbered)
}

#[test]
fn only_the_pages_on_upgrades_talk_of_versions() {
    let is_checked = |page: &&Page| {
        page.name.starts_with("docs/") && !ABOUT_VERSIONS.iter().any(|exempt| page.name.starts_with(exempt))
    };
    for page in Page::all().iter().filter(is_checked) {
        // The table of settings has to say what that flag does.
        for line in page.prose().into_iter().filter(|line| !line.starts_with("| `--no-auto-upgrade`")) {
            assert!(!talks_of_versions(line), "{}: move this to docs/reference/versions.md: {line}", page.name);
        }
    }
}

#[test]
fn talk_of_versions_is_found() {
    for bad in ["It needs [feature level](a.md) 5.", "Below level 4, no.", "A relay of 0.3.0.", "Since version 0.3"] {
        assert!(talks_of_versions(bad), "{bad}");
    }
    for good in ["Install `trine-0.4.0.tgz`.", "It takes 0.4 s.", "Redis version 6", "Listen on 0.0.0.0."] {
        assert!(!talks_of_versions(good), "{good}");
    }
}

#[test]
fn guides_stay_short() {
    for page in Page::all().iter().filter(|page| page.name.starts_with("docs/guides/")) {
        let words = page.text.split_whitespace().count();
        assert!(words <= GUIDE_WORDS_MAX, "{} has {words} words: move the rare cases to the reference", page.name);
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
                assert!(root().join(path).exists(), "{name} names {path}");
                count += 1;
            }
        }
    }
    assert!(count >= 20, "{count} paths");
}
