//! Turns the panic of a handler into the failure of its attempt.

use std::any::Any;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::{self, PanicHookInfo};
use std::sync::{Once, PoisonError};

use crate::failure::Fault;
use crate::job::{Attempt, CURRENT};

/// Only a panic hook learns the location of a panic. This adds one for the process, which then calls the earlier hook.
pub(super) fn note_locations() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let earlier_hook = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let _ = CURRENT.try_with(|attempt| {
                *attempt.panic_location.lock().unwrap_or_else(PoisonError::into_inner) = location_of(info);
            });
            earlier_hook(info);
        }));
    });
}

fn location_of(info: &PanicHookInfo<'_>) -> Option<String> {
    let (location, backtrace) = (info.location()?, Backtrace::capture());
    Some(match backtrace.status() {
        BacktraceStatus::Captured => format!("{location}\n{backtrace}"),
        _ => location.to_string(),
    })
}

pub(super) fn fault_of(payload: &(dyn Any + Send), attempt: &Attempt) -> Fault {
    let message = payload.downcast_ref::<String>().map(String::as_str).or(payload.downcast_ref::<&str>().copied());
    let location = attempt.panic_location.lock().unwrap_or_else(PoisonError::into_inner).take();
    Fault { location, ..Fault::new(format!("panic: {}", message.unwrap_or("a value that is no text"))) }
}
