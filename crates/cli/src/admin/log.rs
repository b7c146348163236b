//! The log of a node, on standard error. Nothing waits for its reader: see [`log_lines`].

use std::io::{self, Write};

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};
use trine_settings::{LogFormat, ServeArgs};
use trine_telemetry::log_lines;
use trine_text::printable::escaped;

use crate::terminal::Failure;

const LOG_TARGET: &str = "trine::admin::log";

const LEVELS: &str = "expected off, error, warn, info, debug or trace";
/// The prefixes of the targets of Trine's events.
const TARGETS: [&str; 2] = ["trine", "audit"];

/// Starts the log that the flags ask for.
pub fn start(args: &ServeArgs) -> Result<LogFilter, Failure> {
    let wrong = |error| Failure::usage(format!("--log {}: {error}", args.log_filter));
    let Filter { targets, unknown } = filter(&args.log_filter).map_err(wrong)?;
    let failed = |error: &dyn std::error::Error| Failure::failed(format!("cannot start the log: {error}"));
    log_lines::start(|lines| tracing::warn!(target: LOG_TARGET, lines, "log lines were dropped, because standard error did not take them"))
        .map_err(|error| failed(&error))?;
    let (targets, handle) = reload::Layer::new(targets);
    let registry = tracing_subscriber::registry().with(targets);
    let lines = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        // If the log cannot be written, an error about that on the same stream would bring the node down.
        .log_internal_errors(false);
    let started = match args.log_format {
        LogFormat::Text => registry.with(lines.with_writer(|| EventLines { escapes: true })).try_init(),
        // JSON has escapes of its own, which keep the value.
        LogFormat::Json => registry.with(lines.with_writer(|| EventLines { escapes: false }).json()).try_init(),
    };
    started.map_err(|error| failed(&error))?;
    for word in unknown {
        tracing::warn!(target: LOG_TARGET, "--log: `{word}` is neither a level nor a part of Trine, so the level is warn: {LEVELS}");
    }
    Ok(LogFilter { text: args.log_filter.clone(), handle })
}

/// Checks the filter of a settings file, and refuses a word that selects nothing. In `--log` such a word only causes a
/// warning, because earlier versions accepted it there.
pub(crate) fn check(text: &str) -> Result<(), String> {
    filter(text)?.unknown.first().map_or(Ok(()), |word| Err(format!("`{word}` is no level: {LEVELS}")))
}

/// The filter of the running log.
pub struct LogFilter {
    text: String,
    handle: reload::Handle<Targets, Registry>,
}

impl LogFilter {
    /// Takes a filter that has passed [`check`].
    pub(crate) fn change(&mut self, text: &str) {
        if self.text != text && filter(text).is_ok_and(|filter| self.handle.reload(filter.targets).is_ok()) {
            tracing::info!(target: LOG_TARGET, "the log filter is `{text}` now");
            text.clone_into(&mut self.text);
        }
    }
}

/// A parsed filter.
#[derive(Debug, Default)]
struct Filter {
    targets: Targets,
    /// Words that select nothing, and were probably meant as the level.
    unknown: Vec<String>,
}

fn level(word: &str) -> Option<LevelFilter> {
    // The name in syslog, Python and Redis.
    if word.eq_ignore_ascii_case("warning") { Some(LevelFilter::WARN) } else { word.parse().ok() }
}

/// Parses a filter in the syntax of `RUST_LOG`. Directives about spans select nothing, as a node has no spans.
fn filter(text: &str) -> Result<Filter, String> {
    let mut depth = 0_usize;
    let outside_brackets = |letter: char| {
        match letter {
            '[' => depth += 1,
            ']' => depth = depth.saturating_sub(1),
            _ => {}
        }
        letter == ',' && depth == 0
    };
    let directives = text.split(outside_brackets).map(str::trim).filter(|directive| !directive.is_empty());
    let directives: Vec<&str> = directives.collect();
    let Filter { mut targets, mut unknown } = Filter::default();
    for directive in directives.iter().copied().filter(|directive| !directive.contains('[')) {
        targets = match (directive.split_once('='), level(directive)) {
            (Some((target, word)), _) => {
                let wrong = || format!("the level of `{directive}` is unknown: {LEVELS}");
                targets.with_target(target, level(word).ok_or_else(wrong)?)
            }
            (None, Some(level)) => targets.with_default(level),
            (None, None) => {
                if !TARGETS.iter().any(|own| directive.starts_with(own)) {
                    unknown.push(directive.to_owned());
                }
                targets.with_target(directive, LevelFilter::TRACE)
            }
        };
    }
    if targets.default_level().is_some() {
        unknown.clear();
    } else if !unknown.is_empty() {
        // A node whose filter earlier versions accepted still starts, but does not hide its errors.
        targets = targets.with_default(LevelFilter::WARN);
    } else if directives.is_empty() {
        targets = targets.with_default(LevelFilter::ERROR);
    }
    Ok(Filter { targets, unknown })
}

/// Standard error for log events.
struct EventLines {
    /// Each event is one line, whatever the names in it contain.
    escapes: bool,
}

impl Write for EventLines {
    /// The log writes a whole event at once.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let line = text.strip_suffix('\n').unwrap_or(&text);
        log_lines::print(if self.escapes { escaped(line).into_owned() } else { line.to_owned() });
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::filter::LevelFilter;

    use super::*;

    #[test]
    fn a_filter_has_the_syntax_of_rust_log() {
        let logs = |text: &str, target: &str, level| filter(text).unwrap().targets.would_enable(target, &level);
        use tracing::Level;
        assert!(logs("info", "trine::server", Level::INFO) && !logs("info", "trine::server", Level::DEBUG));
        assert!(logs("trine::api::native=debug, info", "trine::api::native::peer", Level::DEBUG));
        assert!(!logs("trine::api::native=debug,info", "trine::server", Level::DEBUG));
        assert!(logs("warn,audit=info", "audit", Level::INFO) && !logs("warn,audit=info", "trine", Level::INFO));
        assert!(
            logs("trine::api::http", "trine::api::http", Level::TRACE)
                && !logs("trine::api::http", "trine", Level::ERROR)
        );
        assert!(!logs("off", "trine", Level::ERROR));
        assert!(logs("", "trine", Level::ERROR) && !logs("", "trine", Level::WARN));
        assert!(!logs("warn,trine[request{a=1,b=2}]=debug", "trine", Level::DEBUG));
        assert_eq!(filter("WARN").unwrap().targets.default_level(), Some(LevelFilter::WARN));
        assert!(filter("trine=loud").unwrap_err().contains("`trine=loud`"));
    }

    #[test]
    fn a_word_that_was_meant_as_the_level_hides_no_warning() {
        for (text, unknown) in [("warning", 0), ("WARNING", 0), ("trine=warning", 0), ("verbose", 1), ("warn,sled", 0)]
        {
            let Filter { targets, unknown: words } = filter(text).unwrap();
            let logs = |level| targets.would_enable("trine::server", &level);
            assert!(logs(tracing::Level::WARN) && !logs(tracing::Level::INFO) && words.len() == unknown, "{text}");
        }
    }
}
