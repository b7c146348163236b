//! Lays out tables and sentences, so that they fit a terminal.
//!
//! A table that is too wide narrows its last column first, and then the widest ones. A cell then wraps at words. If it
//! cannot, it gets a line of its own: a name in the first column above its row, any other cell below it.
//!
//! # Invariants
//! - A pipe gets one line for each row or sentence, however long.
//! - No word is cut or broken, so that a name can be copied. Only a word that is wider than the terminal overflows.

use std::borrow::Cow;

use textwrap::core::display_width;
use textwrap::{Options, WordSplitter};
use trine_text::printable::escaped;

use super::output;

const GAP: &str = "  ";
/// In a pipe, a longer cell shifts only its own row, so that one client's long name leaves the other rows readable.
const ALIGNED_MAX: usize = 100;
/// A column is not narrowed below its usual word (the median of its cells' longest words), of which at most this many
/// characters count.
const NARROWED_MIN: usize = 8;
/// In a narrower column, a cell of more than two lines is hard to read.
const PARAGRAPH_MIN: usize = 24;

/// A table for standard output. The first row is its heading.
pub(crate) fn table(rows: &[Vec<String>]) -> String {
    let mut rows: Vec<Vec<_>> = rows.iter().map(|row| row.iter().map(|cell| escaped(cell)).collect()).collect();
    let Some(columns) = output::columns() else { return aligned(&rows) };
    for row in &mut rows {
        // The padding would hide a space at the end of a name.
        if let Some(name) = row[0].strip_suffix(' ') {
            row[0] = format!("{name}\\u{{20}}").into();
        }
    }
    fitted(&rows, columns)
}

/// The same with the heading apart.
pub(crate) fn headed<const N: usize>(heading: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    table(&std::iter::once(heading.map(str::to_owned)).chain(rows).map(Vec::from).collect::<Vec<_>>())
}

/// The text with each long line wrapped at words. The rest of a line is indented, so it does not pass for a new one.
pub(crate) fn wrapped(text: &str, columns: usize) -> String {
    let line = |line: &str| {
        let rest = " ".repeat(line.len() - line.trim_start_matches(' ').len()) + GAP;
        let line = line.replace('\t', GAP);
        if display_width(&line) <= columns {
            line
        } else {
            textwrap::fill(&line, at_words(columns).subsequent_indent(&rest))
        }
    };
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}

fn at_words<'a>(width: usize) -> Options<'a> {
    Options::new(width).break_words(false).word_splitter(WordSplitter::NoHyphenation)
}

type Row<'a> = Vec<Cow<'a, str>>;

fn aligned(rows: &[Row<'_>]) -> String {
    let lengths = |column: usize| rows.iter().map(move |row| row[column].chars().count());
    let width = |column| lengths(column).filter(|length| *length <= ALIGNED_MAX).max().unwrap_or(0);
    let widths: Vec<_> = (0..rows[0].len()).map(width).collect();
    let line = |row: &Row<'_>| {
        let cells: Vec<_> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        format!("{}\n", cells.join(GAP).trim_end())
    };
    rows.iter().map(line).collect()
}

/// A column that stays in the table.
#[derive(Clone, Copy)]
struct Column {
    index: usize,
    width: usize,
    width_min: usize,
}

impl Column {
    fn of(rows: &[Row<'_>], index: usize) -> Self {
        let longest_word = |row: &Row<'_>| row[index].split(' ').map(display_width).max().unwrap_or(0);
        let mut words: Vec<_> = rows[1..].iter().map(longest_word).collect();
        words.sort_unstable();
        let usual = words.get(words.len() / 2).map_or(0, |word| NARROWED_MIN.min(*word));
        let width = rows.iter().map(|row| display_width(&row[index])).max().unwrap_or(0);
        Self { index, width, width_min: longest_word(&rows[0]).max(usual) }
    }

    /// The lines of a row's cell. None if the cell needs a line of its own.
    fn lines<'a>(self, row: &'a Row<'_>) -> Option<Vec<Cow<'a, str>>> {
        let lines = textwrap::wrap(&row[self.index], at_words(self.width));
        let reads_well = lines.len() <= 2 || self.width >= PARAGRAPH_MIN;
        (reads_well && lines.iter().all(|line| display_width(line) <= self.width)).then_some(lines)
    }
}

/// The columns, narrowed to this many characters. None if they cannot be.
fn narrowed(mut columns: Vec<Column>, room: usize) -> Option<Vec<Column>> {
    let room = room.checked_sub(GAP.len() * (columns.len() - 1))?;
    columns.iter_mut().for_each(|column| column.width = column.width.min(room));
    for _ in room..columns.iter().map(|column| column.width).sum() {
        let last = columns.last()?.index;
        let wide = columns.iter_mut().filter(|column| column.width > column.width_min);
        wide.max_by_key(|column| (column.index == last, column.width))?.width -= 1;
    }
    Some(columns)
}

/// The columns that stay. Those that have no room, or in which no cell fits, go below their rows.
fn chosen(rows: &[Row<'_>], room: usize) -> Vec<Column> {
    let mut columns: Vec<_> = (0..rows[0].len()).map(|index| Column::of(rows, index)).collect();
    let is_useless = |column: &Column| {
        let mut filled = rows[1..].iter().filter(|row| !row[column.index].is_empty()).peekable();
        column.index > 0 && filled.peek().is_some() && filled.all(|row| column.lines(row).is_none())
    };
    loop {
        let Some(narrow) = narrowed(columns.clone(), room) else {
            columns.pop();
            continue;
        };
        let Some(useless) = narrow.iter().rposition(is_useless) else { return narrow };
        columns.remove(useless);
    }
}

fn fitted(rows: &[Row<'_>], room: usize) -> String {
    let columns = chosen(rows, room);
    let mut out = Vec::new();
    for (number, row) in rows.iter().enumerate() {
        let cells: Vec<_> = columns.iter().map(|column| column.lines(row)).collect();
        if cells[0].is_none() {
            out.push(wrapped(&row[0], room));
        }
        for line in 0..cells.iter().flatten().map(Vec::len).max().unwrap_or(0) {
            let padded = columns.iter().zip(&cells).map(|(column, cell)| {
                let text = cell.as_ref().and_then(|lines| lines.get(line)).map_or("", |text| text);
                format!("{text}{}", " ".repeat(column.width - display_width(text)))
            });
            out.push(padded.collect::<Vec<_>>().join(GAP).trim_end().to_owned());
        }
        let is_shown = |index| columns.iter().zip(&cells).any(|(column, cell)| column.index == index && cell.is_some());
        for index in (1..row.len()).filter(|index| number > 0 && !is_shown(*index) && !row[*index].is_empty()) {
            out.push(wrapped(&format!("{GAP}{}: {}", rows[0][index].to_lowercase(), row[index]), room));
        }
    }
    out.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(text: &str) -> Vec<Row<'_>> {
        text.lines().map(|line| line.split('|').map(Cow::from).collect()).collect()
    }

    #[test]
    fn in_a_pipe_a_row_is_a_line() {
        assert_eq!(aligned(&rows("a|bb\nccc|d")), "a    bb\nccc  d\n");
        let long = "x".repeat(512);
        assert_eq!(aligned(&rows(&format!("ä|b\n{long}|c"))), format!("ä  b\n{long}  c\n"));
    }

    #[test]
    fn a_cell_wraps_at_words_or_gets_its_own_line() {
        let nodes = rows("node|state\n一二|ready\nn2|not ready yet\nn3|no answer from the node at all\nn4|ready");
        let lines = ["node  state", "一二  ready", "n2    not ready", "      yet", "n3"];
        let below = ["  state: no", "    answer from", "    the node at", "    all", "n4    ready", ""];
        assert_eq!(fitted(&nodes, 16), [&lines[..], &below].concat().join("\n"));
        let queues = rows("QUEUE|READY\nmail|1\na-rather-long-name|2\nsms|3");
        assert_eq!(
            fitted(&queues, 18),
            "QUEUE        READY\nmail         1\na-rather-long-name\n             2\nsms          3\n"
        );
    }

    #[test]
    fn at_any_width_every_word_is_there_and_only_a_long_word_overflows() {
        let text = "group|leader|term|node1|node2|node3|why\n\
            0|node1|12|leader 1234567|follower 1234567|follower 1234|\n\
            a-name-of-more-than-twenty-characters|none|7|-|candidate 5|-|no majority of the voters answers in time";
        for room in output::COLUMNS_MIN..140 {
            let shown = fitted(&rows(text), room);
            for line in shown.lines() {
                assert!(line.len() <= room || !line.trim().contains(' '), "{room}:\n{shown}");
            }
            for word in text.lines().skip(1).flat_map(|line| line.split(['|', ' '])) {
                assert!(shown.contains(word), "{room}: no {word} in\n{shown}");
            }
        }
    }

    #[test]
    fn a_sentence_continues_indented() {
        assert_eq!(wrapped("one two three\n  four --five-six\n", 12), "one two\n  three\n  four\n    --five-six\n");
    }
}
