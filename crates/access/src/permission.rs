//! Permissions: which actions an identity may do, on which names.
//!
//! ```text
//!   queue:send,take invoices*        two actions on every queue whose name begins so
//!   lock:hold billing/nightly        one action on one lock
//!   cluster:*                        every action on the cluster, which has no name
//! ```

use std::fmt;
use std::str::FromStr;

use trine_protocol::limits::{KEY_BYTES_MAX, NAME_BYTES_MAX};
use trine_protocol::needs::{Action, Need};
use trine_protocol::placement::partition;
use trine_settings::prefix;

/// One permission of an identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// All of these belong to one service.
    actions: Vec<Action>,
    names: Names,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Names {
    One(String),
    Beginning(String),
}

impl Names {
    fn parse(service: &str, text: &str) -> Result<Self, String> {
        let name = prefix::start(text);
        let bytes_max = if service == "cache" { KEY_BYTES_MAX } else { NAME_BYTES_MAX };
        prefix::pattern(text)?;
        if text.trim() != text || text.is_empty() {
            return Err(format!("'{text}' begins or ends with a space, or is empty"));
        }
        if name.len() > bytes_max {
            return Err(format!("nothing has a name of {} bytes: {bytes_max} are allowed", name.len()));
        }
        Ok(Self::of(text))
    }

    fn of(text: &str) -> Self {
        let name = prefix::start(text).to_owned();
        if text.ends_with('*') { Self::Beginning(name) } else { Self::One(name) }
    }

    /// The first of the names, in their order.
    pub(super) fn first(&self) -> &str {
        let (Self::One(first) | Self::Beginning(first)) = self;
        first
    }

    pub(super) fn has(&self, name: &str) -> bool {
        match self {
            Self::One(one) => one == name,
            Self::Beginning(beginning) => name.starts_with(beginning.as_str()),
        }
    }

    /// Whether every name with this prefix is among these names.
    pub(super) fn have_all(&self, prefix: &str) -> bool {
        matches!(self, Self::Beginning(beginning) if prefix.starts_with(beginning.as_str()))
    }
}

impl Permission {
    /// Whether the permission covers the need.
    pub fn covers(&self, need: &Need<'_>) -> bool {
        match *need {
            Need::Session => self.actions.iter().any(|action| action.service() != "node"),
            Need::Somewhere(action) => self.actions.contains(&action),
            Need::On(action, name) => {
                // A queue's permission covers its partitions.
                let whole = partition(name).filter(|_| action.service() == "queue").map(|(whole, _)| whole);
                self.actions.contains(&action)
                    && (self.names.has(name) || whole.is_some_and(|whole| self.names.has(whole)))
            }
            Need::OnAll(action, prefix) => self.actions.contains(&action) && self.names.have_all(prefix),
        }
    }

    /// Whether its name has a comma or a space. Names may, but the author more likely means several.
    pub(super) fn looks_like_a_list(&self) -> bool {
        self.names.first().contains([',', ' '])
    }

    /// Its names, if it has the action.
    pub(super) fn names_of(&self, action: Action) -> Option<&Names> {
        self.actions.contains(&action).then_some(&self.names)
    }

    /// Ranges that contain every name on which the permission allows the action.
    pub(super) fn ranges(&self, action: Action) -> Vec<Names> {
        match &self.names {
            _ if !self.actions.contains(&action) => Vec::new(),
            // Adds the queue's partitions, `QUEUE#N`, unless its name is too long to have any.
            Names::One(queue) if action.service() == "queue" && queue.len() < NAME_BYTES_MAX => {
                vec![self.names.clone(), Names::Beginning(format!("{queue}#"))]
            }
            names => vec![names.clone()],
        }
    }

    /// The needs of a request that does everything that the permission allows.
    pub fn needs(&self) -> Vec<Need<'_>> {
        let need = |action: &Action| match &self.names {
            _ if !action.has_names() => Need::Somewhere(*action),
            Names::One(name) => Need::On(*action, name),
            Names::Beginning(beginning) => Need::OnAll(*action, beginning),
        };
        self.actions.iter().map(need).collect()
    }
}

impl FromStr for Permission {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text, Names::parse)
    }
}

impl Permission {
    /// Reads a permission that a client asks about. Its name may be any text, as that of a queue may.
    pub(super) fn asked(text: &str) -> Result<Self, String> {
        Self::parse(text, |_, name| Ok(Names::of(name)))
    }

    fn parse(text: &str, read_names: fn(&str, &str) -> Result<Names, String>) -> Result<Self, String> {
        let (what, name) = text.split_once(' ').map_or((text, None), |(what, name)| (what, Some(name)));
        let Some((service, listed)) = what.split_once(':') else {
            return Err(format!(
                "'{text}' is not a permission: expected SERVICE:ACTION NAME, such as 'queue:take orders'"
            ));
        };
        if listed.ends_with(',') {
            return Err(format!("'{text}' lacks an action after a comma: no space stands between actions"));
        }
        let known: Vec<Action> = Action::ALL.iter().copied().filter(|action| action.service() == service).collect();
        let Some(first) = known.first() else {
            return Err(format!("'{service}' is no service: expected queue, lock, cache, cluster or node"));
        };
        let names = match name {
            Some(name) if first.has_names() => read_names(service, name)?,
            Some(_) => return Err(format!("'{text}' has a name, but {service}:{listed} is about no names")),
            None if first.has_names() => {
                return Err(format!(
                    "'{text}' does not say of what: add a name, a beginning such as 'orders*', or '*'"
                ));
            }
            None => Names::Beginning(String::new()),
        };
        let find = |name: &str| {
            let expected = || known.iter().map(|action| action.name()).collect::<Vec<_>>().join(", ");
            let found = known.iter().copied().find(|action| action.name() == name);
            found.ok_or_else(|| format!("'{name}' is no action of {service}: expected {}", expected()))
        };
        let actions =
            if listed == "*" { known.clone() } else { listed.split(',').map(find).collect::<Result<_, _>>()? };
        Ok(Self { actions, names })
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.actions.iter().map(|action| action.name()).collect();
        let service = self.actions.first().map_or("", |action| action.service());
        write!(f, "{service}:{}", names.join(","))?;
        match &self.names {
            _ if !self.actions.iter().any(|action| action.has_names()) => Ok(()),
            Names::One(name) => write!(f, " '{name}'"),
            Names::Beginning(beginning) => write!(f, " '{beginning}*'"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn covers(permission: &str, need: &str) -> bool {
        let (permission, need): (Permission, Permission) = (permission.parse().unwrap(), need.parse().unwrap());
        need.needs().iter().all(|need| permission.covers(need))
    }

    #[test]
    fn a_permission_covers_its_names_and_nothing_beside_them() {
        for (permission, need, want) in [
            ("queue:take orders", "queue:take orders", true),
            ("queue:take orders", "queue:take orders2", false),
            ("queue:take orders", "queue:take orders#2", true),
            ("queue:take orders", "queue:take orders#x", false),
            ("lock:hold a", "lock:hold a#2", false),
            ("queue:take orders", "queue:send orders", false),
            ("queue:take,send orders*", "queue:send,take orders/eu", true),
            ("queue:take orders*", "queue:take order", false),
            ("queue:* *", "queue:manage,look anything", true),
            ("cache:look user:*", "cache:look user:7*", true),
            ("cache:look user:*", "cache:look use*", false),
            ("cache:look user:", "cache:look user:*", false),
            ("cluster:*", "cluster:backup", true),
            ("cluster:change", "cluster:backup", false),
        ] {
            assert_eq!(covers(permission, need), want, "{permission} covers {need}");
        }
    }

    #[test]
    fn a_mistake_is_named() {
        for (text, word) in [
            ("orders", "is not a permission"),
            ("queues:take orders", "is no service"),
            ("queue:tkae orders", "expected send, take, look, manage"),
            ("queue:take", "does not say of what"),
            ("queue:take a*b", "before its end"),
            ("queue:take  a", "space"),
            ("cluster:change x", "is about no names"),
            (format!("lock:hold {}", "x".repeat(513)).as_str(), "513 bytes"),
        ] {
            let error = text.parse::<Permission>().unwrap_err();
            assert!(error.contains(word), "{text}: {error}");
        }
        assert_eq!("queue:take,send a*".parse::<Permission>().unwrap().to_string(), "queue:take,send 'a*'");
        assert_eq!("node:metrics".parse::<Permission>().unwrap().to_string(), "node:metrics");
    }
}
