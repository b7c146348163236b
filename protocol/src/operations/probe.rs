//! Probes: requests that Trine's own code can do without, such as a look at a queue before its deletion.
//!
//! A node refuses a probe like any other request if a permission is missing. But it does not record the refusal,
//! because the client has done nothing wrong.

tokio::task_local! {
    static PROBING: ();
}

/// Marks all requests of `work` as probes.
pub fn probe<F: Future>(work: F) -> impl Future<Output = F::Output> {
    PROBING.scope((), work)
}

/// Whether the caller runs within [`probe`].
pub fn is_probing() -> bool {
    PROBING.try_with(|()| ()).is_ok()
}
