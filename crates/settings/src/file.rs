//! The flags that name a settings file, and the reader of the files that flags name. `admin::settings` reads the
//! settings before these flags are parsed.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use trine_protocol::saved;

/// The settings file of `trine serve` and `trine up`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct FileArgs {
    /// TOML file with settings, named like the flags. A flag beats a variable, which beats the file.
    #[arg(long, env = "TRINE_CONFIG", value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub config: Option<OsString>,
    /// The settings file whose `log` a running node follows.
    #[arg(long, env = "TRINE_LOG_FROM", hide = true)]
    pub log_from: Option<PathBuf>,
    /// The same for `cache-mb`.
    #[arg(long, env = "TRINE_CACHE_MB_FROM", hide = true)]
    pub cache_mb_from: Option<PathBuf>,
    /// A sentence for each key of the file that is overridden.
    #[arg(long, hide = true)]
    pub overridden: Vec<String>,
}

/// The contents of a file, as any editor saves it. The limit makes a wrong path show, with the error `too_large`.
pub fn read_saved(path: &Path, bytes_max: u64, too_large: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes));
    if read.map_err(|error| error.to_string())? as u64 > bytes_max {
        return Err(too_large.to_owned());
    }
    Ok(saved::decoded(bytes))
}
