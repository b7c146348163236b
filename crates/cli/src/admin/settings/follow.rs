//! Follows the settings file of a running node: `log` and `cache-mb` take effect at once, the other keys at the next start.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use trine_settings::CACHE_MB_DEFAULT;

use super::file::SettingsFile;
use crate::admin::log::LogFilter;

const LOG_TARGET: &str = "trine::admin::settings::follow";

/// Polling by path also follows a file that an editor or the kubelet has replaced.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The keys that need no restart.
pub(super) const FOLLOWED: [&str; 2] = ["log", "cache-mb"];

type Values = BTreeMap<String, Vec<String>>;

/// Runs for ever. There is no filter and no bound to change if a flag or a variable sets it.
pub async fn follow(
    path: PathBuf,
    mut filter: Option<LogFilter>,
    cache_mb: Option<Arc<AtomicU32>>,
    is_refused: Arc<AtomicBool>,
) {
    let (mut last, mut last_good) = (None, None::<Values>);
    loop {
        let path = path.clone();
        // This fails only if the runtime shuts down.
        let Ok(now) = tokio::task::spawn_blocking(move || read(&path)).await else { return };
        is_refused.store(now.is_err(), Ordering::Relaxed);
        match &now {
            _ if last.as_ref() == Some(&now) => {}
            Err(why) => {
                tracing::warn!(target: LOG_TARGET, "{why}. The node keeps its settings; fix the file before the next start")
            }
            Ok(values) => {
                if let Some(filter) = &mut filter {
                    filter.change(values.get("log").and_then(|values| values.first()).map_or("info", String::as_str));
                }
                if let Some(before) = last_good.replace(values.clone()) {
                    let keys: BTreeSet<_> = before.keys().chain(values.keys()).collect();
                    for key in keys
                        .into_iter()
                        .filter(|key| !FOLLOWED.contains(&key.as_str()) && before.get(*key) != values.get(*key))
                    {
                        tracing::info!(target: LOG_TARGET, "`{key}` has changed in the settings file, and counts from the next start");
                    }
                }
            }
        }
        // A file that is half written must evict nothing, so the bound waits for a second poll.
        if let (Ok(values), Some(known)) = (&now, &cache_mb)
            && last.as_ref() == Some(&now)
        {
            let mb = values
                .get("cache-mb")
                .and_then(|values| values.first()?.trim().parse().ok())
                .unwrap_or(CACHE_MB_DEFAULT);
            if known.swap(mb, Ordering::Relaxed) != mb {
                tracing::info!(target: LOG_TARGET, "`cache-mb` is {mb} from now on");
            }
        }
        last = Some(now);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn read(path: &Path) -> Result<Values, String> {
    let file = SettingsFile::read(path)?;
    // A node of `trine up` follows the file of its parent.
    super::added(&super::check::command_of(&file, &[]), &[], &file)?;
    Ok(file.entries.into_iter().map(|entry| (entry.name(), entry.values)).collect())
}
