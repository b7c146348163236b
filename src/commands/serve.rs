//! `trine serve`: runs one node until a signal stops it.
//!
//! SIGTERM and SIGINT drain the node. At a second signal the node exits at once and loses only the drain: everything
//! that was acknowledged is on disk. SIGHUP has no effect, so a node outlives its terminal. With
//! `--until-stdin-closes`, the node also exits at once when standard input closes: the parent is gone, so no process
//! waits for a drain.

use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::path::PathBuf;

use rustix::process::{Resource, Rlimit, setrlimit};
use tokio::signal::unix::SignalKind;
use tokio_util::sync::CancellationToken;
use trine_cli::admin::directory_lock::{self, DirectoryLock};
use trine_cli::admin::{damage, keep_from_others, log, settings};
use trine_cli::terminal::signals::{StopSignals, listen};
use trine_cli::terminal::{Exit, Failure, print_error};
use trine_protocol::small_code::boxed;
use trine_settings::{FileArgs, Secret, ServeArgs, ServeConfig, SqsFiles, default_memory_mb};
use trine_telemetry::log_lines;

use crate::node;

const LOG_TARGET: &str = "trine::admin::serve";

pub(crate) async fn run(mut args: ServeArgs) -> Result<Exit, Failure> {
    Secret::check_once("--credentials", args.credentials.as_ref(), args.credentials_file.as_deref())
        .map_err(Failure::usage)?;
    keep_from_others();
    let filter = log::start(&args)?;
    let FileArgs { config: file, log_from, cache_mb_from, overridden } = args.file.clone();
    overridden.iter().for_each(|line| tracing::warn!(target: LOG_TARGET, "{line}"));
    let filter = log_from.is_some().then_some(filter);
    let until_stdin_closes = args.until_stdin_closes;
    args.memory_mb = args.memory_mb.or_else(|| Some(default_memory_mb(1)));
    let mut config = ServeConfig::new(args).map_err(|error| Failure::failed(error.to_string()))?;
    let if_damaged = damage::advice(&config);
    config.if_damaged.clone_from(&if_damaged);
    let cache_mb = cache_mb_from.is_some().then(|| config.cache_mb.clone());
    if let Some(path) = log_from.or(cache_mb_from).or(file.map(PathBuf::from).filter(|path| path.is_file())) {
        tokio::spawn(boxed(settings::follow(path, filter, cache_mb, config.refuses_file.clone())));
    }
    let has_keys = config.flags.tls_dir.is_some() || config.flags.sqs.files != SqsFiles::default();
    if has_keys || config.main_memory.is_some() || config.credentials != Secret::default() {
        // A core dump would have the key and the secrets in it. Lowering a limit cannot fail.
        let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
    }
    let stop = CancellationToken::new();
    let signals = StopSignals::without_hangup()?;
    tokio::spawn(boxed(stop_at_signal(signals, stop.clone(), config.flags.data_dir.clone())));
    // A handled signal does not terminate the process.
    let mut hangup = listen(SignalKind::hangup())?;
    tokio::spawn(boxed(async move { while hangup.recv().await.is_some() {} }));
    if until_stdin_closes {
        let reader = std::thread::Builder::new().name("stdin".into());
        reader.spawn(end_with_input).map_err(|error| Failure::failed(format!("cannot start a thread: {error}")))?;
    }
    tokio::select! {
        () = wait_for_previous_process(&config) => {}
        () = stop.cancelled() => return Ok(Exit::Done),
    }
    node::run(config, stop).await.map_err(|error| Failure::failed(error.with_way_out(&if_damaged)))?;
    Ok(Exit::Done)
}

/// Waits for the previous process of the data directory, if that process is about to exit.
async fn wait_for_previous_process(config: &ServeConfig) {
    let directory = DirectoryLock::node(&config.flags.data_dir);
    if !directory.is_held() {
        return;
    }
    directory.wait(|line| tracing::info!(target: LOG_TARGET, "{line}")).await;
    let addresses: Vec<&str> = config.listening().map(|address| address.as_str()).collect();
    let is_taken =
        |address: &&str| TcpListener::bind(*address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    directory_lock::wait_for_ports(|| !addresses.iter().any(is_taken)).await;
}

async fn stop_at_signal(mut signals: StopSignals, stop: CancellationToken, data_dir: PathBuf) {
    signals.recv().await;
    let _stopping = directory_lock::stopping(&data_dir);
    tracing::info!(target: LOG_TARGET, "stopping: draining");
    stop.cancel();
    signals.recv().await;
    tracing::warn!(target: LOG_TARGET, "stopping at once: a second signal came");
    log_lines::exit(Exit::Failed as i32);
}

fn end_with_input() {
    // The bytes do not matter, only that the parent still holds the pipe open.
    drop(io::copy(&mut io::stdin(), &mut io::sink()));
    print_error("the parent is gone");
    log_lines::exit(Exit::Failed as i32);
}
