//! How a worker reads the steps of a job: page by page, and without those that it has kept from an earlier delivery.

use std::collections::BTreeMap;

use trine_protocol::queue::{Receipt, ResumeSteps, StepEntry, StepsResumed};

use super::ORDERS;

#[derive(Clone, Debug, Default)]
pub(super) struct Reading {
    /// The version of the earlier reading whose steps it began with.
    known: String,
    /// That of its own first page.
    version: String,
    from: u32,
    /// By their names.
    pub(super) steps: BTreeMap<String, StepEntry>,
}

impl Reading {
    /// The reading of a later delivery, which begins with the steps of this one.
    pub(super) fn again(&self) -> Self {
        Self { known: self.version.clone(), steps: self.steps.clone(), ..Self::default() }
    }

    pub(super) fn request(&self, receipt: Receipt) -> ResumeSteps {
        let mut resume = ResumeSteps::new(ORDERS, receipt);
        (resume.known, resume.from) = (self.known.clone(), self.from);
        resume
    }

    /// Merges a page. Returns whether it was the last one.
    pub(super) fn add(&mut self, page: &StepsResumed) -> bool {
        if self.from == 0 {
            self.version.clone_from(&page.version);
            if page.aged_ms.is_none() {
                self.steps.clear();
            }
        }
        self.steps.extend(page.history.steps.iter().map(|entry| (entry.step.name.clone(), entry.clone())));
        self.from = page.next;
        page.next == 0
    }
}
