//! Reads the Markdown pages of the repository, for the tests of this crate and for those that compare the manual with
//! the server.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The root of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).expect("the workspace")
}

/// A folder with one of these entries was made by a tool: a Python or conda environment, a build folder or a cache.
const MARKS_OF_TOOLS: [&str; 3] = ["pyvenv.cfg", "conda-meta", "CACHEDIR.TAG"];

/// The sorted paths of the repository's files, from its root. This does not ask git, which a source archive lacks.
pub fn files() -> Vec<String> {
    files_in(root())
}

/// The same for any folder with a `.gitignore`, of which only plain paths count.
pub fn files_in(root: &Path) -> Vec<String> {
    let ignored = fs::read_to_string(root.join(".gitignore")).expect(".gitignore");
    let ignored: Vec<&str> = ignored.lines().map(|line| line.trim_matches('/')).chain([".git"]).collect();
    let mut files = Vec::new();
    let mut folders = vec![root.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            let name = path.strip_prefix(root).expect("under the root").to_string_lossy().into_owned();
            if ignored.contains(&name.as_str()) {
                continue;
            }
            if !path.is_dir() {
                files.push(name);
            } else if !MARKS_OF_TOOLS.iter().any(|mark| path.join(mark).exists()) {
                folders.push(path);
            }
        }
    }
    files.sort();
    files
}

/// One page.
#[derive(Debug)]
pub struct Page {
    /// Its path from the root.
    pub name: String,
    pub text: String,
}

/// A fenced block of code.
#[derive(Debug)]
pub struct Block<'a> {
    pub language: &'a str,
    pub lines: Vec<&'a str>,
    /// Where it begins: a page and a line.
    pub location: String,
}

impl Page {
    pub fn read(name: &str) -> Self {
        let text = fs::read_to_string(root().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
        Self { name: name.to_owned(), text }
    }

    /// Every page of the repository.
    pub fn all() -> Vec<Self> {
        let is_page = |name: &&String| name.ends_with(".md") && !name.starts_with('.');
        files().iter().filter(is_page).map(|name| Self::read(name)).collect()
    }

    /// The lines outside blocks of code, and the blocks.
    fn parts(&self) -> (Vec<&str>, Vec<Block<'_>>) {
        let (mut prose, mut blocks) = (Vec::<&str>::new(), Vec::new());
        let mut lines = self.text.lines().enumerate();
        while let Some((number, line)) = lines.next() {
            let Some(language) = line.strip_prefix("```") else {
                prose.push(line);
                continue;
            };
            blocks.push(Block {
                language,
                lines: lines.by_ref().map(|(_, line)| line).take_while(|line| *line != "```").collect(),
                location: format!("{}:{}", self.name, number + 1),
            });
        }
        (prose, blocks)
    }

    /// The lines outside blocks of code.
    pub fn prose(&self) -> Vec<&str> {
        self.parts().0
    }

    pub fn blocks(&self) -> Vec<Block<'_>> {
        self.parts().1
    }

    /// The targets of its links.
    pub fn links(&self) -> Vec<String> {
        let prose = without_code(&self.prose().join("\n"));
        prose.split("](").skip(1).filter_map(|rest| rest.split(')').next()).map(str::to_owned).collect()
    }

    /// The targets of a link's `#`: each heading as GitHub writes it.
    pub fn anchors(&self) -> Vec<String> {
        let mut seen = BTreeMap::<String, usize>::new();
        let headings = self.prose().into_iter().filter(|line| line.starts_with('#'));
        let anchor = |heading: &str| {
            let heading = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
            let anchor: String = heading.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect();
            let count = seen.entry(anchor.clone()).or_default();
            *count += 1;
            if *count == 1 { anchor } else { format!("{anchor}-{}", *count - 1) }
        };
        headings.map(anchor).collect()
    }

    /// The rows of all tables below a heading, as cells, without their headers.
    pub fn table(&self, heading: &str) -> Vec<Vec<&str>> {
        let (_, section) = self
            .text
            .split_once(&format!("\n## {heading}\n"))
            .unwrap_or_else(|| panic!("{} has no heading '{heading}'", self.name));
        let section = section.split("\n## ").next().unwrap_or_default();
        let tables = section
            .split(
                "

",
            )
            .filter(|block| block.trim_start().starts_with('|'));
        // The first two lines of a table are its header and the dashes.
        let rows = tables.flat_map(|table| table.trim_start().lines().skip(2));
        rows.map(|row| row.trim_start_matches("| ").trim_end_matches(" |").split(" | ").collect()).collect()
    }
}

/// The spans in backquotes.
pub fn quoted(text: &str) -> Vec<&str> {
    text.split('`').skip(1).step_by(2).collect()
}

/// The text without what stands in backquotes.
fn without_code(text: &str) -> String {
    text.split('`').step_by(2).collect()
}
