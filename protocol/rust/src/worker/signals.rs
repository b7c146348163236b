//! SIGTERM and SIGINT, for the workers that [`Worker::run`](super::Worker::run) has started.
//!
//! A signal drains those workers. Once none is left, it ends the process, as it did before the first one ran. Tokio
//! would otherwise keep catching it, while the drop of a runtime waits for ever for a blocked thread.
//!
//! The listener has a thread of its own, because a runtime whose threads are all blocked delivers no signal.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak, mpsc};
use std::{io, process, thread};

use tokio::runtime::Builder;
use tokio_util::sync::CancellationToken;

/// As a shell reports a process that the signal has ended: 128 and the signal's number.
const EXIT_CODE_OF_SIGINT: i32 = 130;
#[cfg(unix)]
const EXIT_CODE_OF_SIGTERM: i32 = 143;

struct Listener {
    is_started: bool,
    workers: Vec<Weak<CancellationToken>>,
}

static LISTENER: Mutex<Listener> = Mutex::new(Listener { is_started: false, workers: Vec::new() });

/// Counts a worker as running until it is dropped.
pub(super) struct Registration {
    _stopping: Arc<CancellationToken>,
}

/// Lets a signal cancel this token. It listens at once, so that a signal during the worker's start drains it too.
pub(super) fn register(stopping: CancellationToken) -> io::Result<Registration> {
    let mut listener = listener();
    if !listener.is_started {
        start_thread()?;
        listener.is_started = true;
    }
    let stopping = Arc::new(stopping);
    listener.workers.retain(|worker| worker.strong_count() > 0);
    listener.workers.push(Arc::downgrade(&stopping));
    Ok(Registration { _stopping: stopping })
}

fn listener() -> MutexGuard<'static, Listener> {
    LISTENER.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns once the thread listens.
fn start_thread() -> io::Result<()> {
    let (tell_start, started) = mpsc::channel();
    thread::Builder::new().name("trine-signals".into()).spawn(move || {
        let runtime = Builder::new_current_thread().enable_all().build();
        if let Err(error) = runtime.and_then(|runtime| runtime.block_on(listen(&tell_start))) {
            let _ = tell_start.send(Err(error));
        }
    })?;
    started.recv().map_err(io::Error::other)?
}

#[cfg(unix)]
async fn listen(tell_start: &mpsc::Sender<io::Result<()>>) -> io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};

    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let _ = tell_start.send(Ok(()));
    loop {
        tokio::select! {
            _ = terminate.recv() => drain_or_exit(EXIT_CODE_OF_SIGTERM),
            _ = interrupt.recv() => drain_or_exit(EXIT_CODE_OF_SIGINT),
        }
    }
}

#[cfg(not(unix))]
async fn listen(tell_start: &mpsc::Sender<io::Result<()>>) -> io::Result<()> {
    let _ = tell_start.send(Ok(()));
    loop {
        tokio::signal::ctrl_c().await?;
        drain_or_exit(EXIT_CODE_OF_SIGINT);
    }
}

fn drain_or_exit(exit_code: i32) {
    let running = Vec::from_iter(listener().workers.iter().filter_map(Weak::upgrade));
    if running.is_empty() {
        process::exit(exit_code);
    }
    for stopping in running {
        stopping.cancel();
    }
}
