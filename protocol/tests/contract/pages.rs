//! The pages of the contract, compared with the code: their generated blocks are up to date, their examples have the
//! golden bytes, and every error, limit and heading that they name exists.
//!
//! A generated block stands between `<!-- begin NAME -->` and `<!-- end NAME -->`; the rest is written by hand.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::LazyLock;

use trine_protocol::frame::Kind;
use trine_protocol::placement::{Ring, hash, lock_placement_key, partition, placement_key};
use trine_protocol::{Command, ErrorCode, Push, Reason, limits};

use super::golden::assert_file;
use super::samples;
use super::sections::{README, SECTIONS, anchor, link_from_readme, table};

/// Each page by its path, with its blocks regenerated.
static PAGES: LazyLock<BTreeMap<&str, String>> = LazyLock::new(|| {
    let mut blocks = BTreeMap::from([
        ((README, "kinds"), vec![kinds()]),
        ((README, "commands"), vec![commands()]),
        ((README, "pushes"), vec![pushes()]),
        ((README, "errors"), vec![errors()]),
        ((README, "reasons"), vec![reasons()]),
        ((README, "limits"), vec![all_limits()]),
        ((README, "placement"), vec![placement()]),
    ]);
    for section in SECTIONS.iter() {
        blocks.entry((section.page.as_str(), section.block)).or_default().push(section.text());
    }
    let mut pages = BTreeMap::new();
    for ((page, block), parts) in blocks {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(page);
        let text = pages.entry(page).or_insert_with(|| std::fs::read_to_string(path).expect(page));
        let find = |marker: &str| text.find(marker).unwrap_or_else(|| panic!("{page} lacks {marker}"));
        let begin = format!("<!-- begin {block} -->\n");
        let range = find(&begin) + begin.len()..find(&format!("<!-- end {block} -->\n"));
        text.replace_range(range, &parts.join("\n"));
    }
    pages
});

fn all_text() -> String {
    PAGES.values().map(String::as_str).collect()
}

// ------------------------------------------------------------------------------------------ generated tables

fn kinds() -> String {
    let row = |kind: &Kind| vec![(*kind as u8).to_string(), format!("`{}`", kind.name()), kind.meaning().to_string()];
    table(&["kind", "name", "what it is"], Kind::ALL.iter().map(row))
}

fn commands() -> String {
    let row = |command: &Command| {
        vec![
            format!("{:#06x}", command.code()),
            link_from_readme(command.module(), command.name()),
            command.module().into(),
            format!("`{}`", command.answer_name()),
            format!("{:?}", command.repeat()),
            crate::schema::probe::classes(*command).join(", "),
        ]
    };
    table(&["code", "command", "about", "answer", "repeat", "classes"], Command::ALL.iter().map(row))
}

fn pushes() -> String {
    let row = |(code, name, module): &(u16, &str, &str)| {
        vec![format!("{code:#06x}"), link_from_readme(module, name), (*module).to_string()]
    };
    table(&["code", "push", "about"], Push::ALL.iter().map(row))
}

fn errors() -> String {
    let row = |code: &ErrorCode| {
        let outcome = format!("{:?}", code.outcome());
        vec![u16::from(*code).to_string(), format!("`{}`", code.name()), outcome, code.meaning().to_string()]
    };
    table(&["code", "error", "outcome", "meaning"], ErrorCode::ALL.iter().map(row))
}

fn reasons() -> String {
    let row = |reason: &Reason| {
        let codes = Vec::from_iter(reason.codes().iter().map(|code| format!("`{}`", code.name())));
        vec![format!("`{}`", reason.name()), codes.join(", "), reason.meaning().to_string()]
    };
    table(&["reason", "of", "meaning"], Reason::ALL.iter().map(row))
}

fn all_limits() -> String {
    let row =
        |(name, value, meaning): &(&str, u64, &str)| vec![format!("`{name}`"), value.to_string(), meaning.to_string()];
    table(&["limit", "value", "meaning"], limits::ALL.iter().map(row))
}

fn placement() -> String {
    let names = [
        ("queue", "orders"),
        ("queue", "queue:node1"),
        ("queue", "{eu}orders"),
        ("queue", "orders{eu}{us}"),
        ("queue", "{}orders"),
        ("queue", "größe"),
        ("queue", "orders#1"),
        ("queue", "orders#2"),
        ("queue", "{eu}orders#1"),
        ("queue", "orders#01"),
        ("queue", "orders#63"),
        ("queue", "orders#64"),
        ("queue", "#1"),
        ("key", "user:123"),
        ("key", "{user:123}:cart"),
        ("key", "user}{eu}"),
        ("key", "{eu"),
        // XXH64 reads stripes of 32 bytes. This name is longer and uses each of the three ways to read the rest.
        ("key", "customers/000000000042/orders/2026-11-29/invoices/7/pages/1/lines/3/remarks/x"),
        ("lock", "demo"),
        ("lock", "billing/invoice/7"),
        ("lock", "billing/{eu}"),
        ("lock", "/demo"),
    ];
    let rings = [3, 16].map(|groups| Ring::new(groups).unwrap());
    let row = |(what, name): (&str, &str)| {
        let whole = partition(name).filter(|_| what == "queue").map_or(name, |(whole, _)| whole);
        let key = if what == "lock" { lock_placement_key(name) } else { placement_key(whole) };
        let group = |ring: &Ring| match what {
            "queue" => ring.group_of_queue(name).to_string(),
            "key" => ring.group_of_key(name).to_string(),
            _ => ring.group_of_lock(name).to_string(),
        };
        let shown = if key.is_empty() { "(empty)".to_string() } else { format!("`{key}`") };
        let hash = format!("`{:016x}`", hash(key.as_bytes()));
        vec![what.to_string(), format!("`{name}`"), shown, hash, group(&rings[0]), group(&rings[1])]
    };
    table(&["of a", "name", "placement key", "its XXH64", "group of 3", "group of 16"], names.map(row))
}

#[test]
fn generated_blocks_are_what_the_code_says() {
    for (page, text) in PAGES.iter() {
        assert_file(page, text);
    }
}

// ------------------------------------------------------------------------------------------ bytes

#[test]
fn every_example_has_its_bytes() {
    let samples = samples::all();
    let text = all_text();
    let mut examples = 0;
    for block in text.split("\n```hex ").skip(1) {
        let (name, lines) = block.split_once('\n').unwrap();
        let (lines, _) = lines.split_once("\n```").unwrap();
        let sample = samples.iter().find(|sample| sample.name == name).unwrap_or_else(|| panic!("no sample '{name}'"));
        // The bytes of a line end at two spaces.
        let pairs = lines.lines().flat_map(|line| line.split("  ").next().unwrap_or_default().split(' '));
        let bytes: Vec<u8> = pairs.map(|pair| u8::from_str_radix(pair, 16).expect("two hex digits")).collect();
        assert_eq!(bytes, sample.frame.to_bytes().unwrap(), "example '{name}'");
        examples += 1;
    }
    assert!(examples >= 10, "only {examples} examples were found");
}

// ------------------------------------------------------------------------------------------ whatever it names

#[test]
fn every_error_and_limit_that_is_named_exists() {
    let text = all_text();
    let errors: BTreeSet<&str> = ErrorCode::ALL.iter().map(|code| code.name()).collect();
    let mut named = 0;
    for line in text.split("\nErrors: ").skip(1) {
        let paragraph = line.split("\n\n").next().unwrap();
        for word in paragraph.split('`').skip(1).step_by(2) {
            // The other words are fields, limits, or links to a command whose errors apply too.
            let is_camel_case = word.starts_with(char::is_uppercase) && word.contains(char::is_lowercase);
            if is_camel_case && !paragraph.contains(&format!("[`{word}`](")) {
                assert!(errors.contains(word), "{word} is no error");
                named += 1;
            }
        }
    }
    assert!(named > 20, "only {named} errors were found");
    let limits: BTreeSet<&str> = limits::ALL.iter().map(|(name, ..)| *name).collect();
    let in_code = text.split('`').skip(1).step_by(2);
    for word in in_code.filter(|word| word.ends_with("_MAX") || word.ends_with("_DEFAULT")) {
        assert!(limits.contains(word), "{word} is no limit");
    }
}

#[test]
fn every_link_between_the_pages_leads_somewhere() {
    let mut links = 0;
    for (name, text) in PAGES.iter() {
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let Some((path, target)) = link.split_once('#') else { continue };
            let file = Path::new(if path.is_empty() { *name } else { path }).file_name();
            let Some((_, page)) = PAGES.iter().find(|(page, _)| Path::new(page).file_name() == file) else { continue };
            let mut headings = page.lines().filter(|line| line.starts_with('#'));
            assert!(headings.any(|heading| anchor(heading) == target), "{name}: {link} leads nowhere");
            links += 1;
        }
    }
    assert!(links > 20, "only {links} links were found");
}
