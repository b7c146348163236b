//! What a finding consists of. Scripts rely on the names of the checks and the severities.

use clap::ValueEnum;
use serde::Serialize;

/// The worst comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Something fails now, or is about to.
    Problem,
    /// The cluster works, and needs attention.
    Warning,
    /// A check lacks its facts.
    Unchecked,
}

impl Severity {
    pub const NAMES: [&str; 3] = ["problem", "warning", "unchecked"];

    pub const fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }
}

/// The subject of a finding. docs/reference/doctor.md has the rule of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Check {
    Nodes,
    Groups,
    Copies,
    Zones,
    IdleNodes,
    Placement,
    Links,
    Clocks,
    Syncs,
    Room,
    Limits,
    Versions,
    Certificates,
    Ports,
    Settings,
    Leaders,
    Descriptors,
    FileSystem,
    Backup,
    DeadMessages,
    OldMessages,
    Failures,
    Losses,
    Workers,
    CacheOwners,
    Redis,
    Repairs,
    Measurements,
    Queues,
    Refusals,
    Load,
}

impl Check {
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    pub fn finds(self, severity: Severity, text: impl Into<String>, advice: impl Into<String>) -> Finding {
        Finding { severity, check: self, text: text.into(), advice: advice.into() }
    }
}

/// Both texts may quote names that clients have chosen, so a terminal needs them escaped.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    pub severity: Severity,
    pub check: Check,
    /// What is wrong.
    pub text: String,
    /// What to do.
    pub advice: String,
}
