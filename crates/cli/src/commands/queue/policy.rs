//! `declare` and `set`, which change the policy and the limits of a queue.

use clap::Args;
use serde_json::json;
use trine_protocol::ErrorCode;
use trine_protocol::operations::{self, Replaced};
use trine_protocol::queue::{Policy, QueueLimits, QueueShown};

use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, print_error, shown};

use super::admin::no_queue;
use super::flags::Settings;
use super::profile::{self, ProfileSettings};
use super::settings::print_changes;

fn settings_of(shown: QueueShown) -> (Policy, QueueLimits) {
    (*shown.policy.unwrap_or_default(), shown.limits.unwrap_or_default())
}

// A queue, and its whole policy.
#[derive(Debug, Args)]
#[command(mut_arg("weight", |weights| weights.requires("fair")))]
pub(crate) struct DeclareArgs {
    queue: String,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    client: ClientArgs,
}

impl DeclareArgs {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        let Self { queue, settings, client } = self;
        let connected = client.connect().await?;
        // An application may have set a rate, which an operator's declaration of other settings must not lift.
        let old_limits = match trine_protocol::operations::probe(connected.show_queue(queue.as_str())).await {
            Ok(shown) => Some(shown.limits.unwrap_or_default()),
            Err(error) if error.code == ErrorCode::Forbidden => None,
            Err(error) => return Err(error.into()),
        };
        let (mut policy, limits) = settings.change((Policy::default(), old_limits.unwrap_or_default()));
        let Replaced { made, before } =
            operations::declare_with_limits(&connected, &queue, &policy, old_limits.map(|_| limits)).await?;
        if old_limits.is_none() && !settings.named_limits.is_empty() {
            operations::amend(&connected, &queue, &settings.named_limits).await?;
        }
        limits.suit(&mut policy);
        let was_fair = before.as_ref().is_ok_and(|shown| shown.policy.as_ref().is_some_and(|policy| policy.fair));
        if was_fair && !policy.fair && settings_of(connected.show_queue(queue.as_str()).await?).0.fair {
            policy.fair = true;
            print_error("the queue stays fair, because a tenant is on hold");
        }
        let (text, json) = if policy.partitions > 1 {
            let names = operations::partition_names(&queue, policy.partitions);
            let lines: Vec<_> = names.iter().map(|name| shown(name)).collect();
            (lines.join("\n"), json!({ "status": "declared", "queue": queue, "partitions": names }))
        } else {
            ("declared".to_owned(), json!({ "status": "declared", "queue": queue, "made": made }))
        };
        match before {
            Ok(before) if before.policy.is_none() => {}
            Ok(before) => print_changes(&settings_of(before), &(policy, limits)),
            Err(error) => print_error(&format!("cannot say which settings changed: {error}")),
        }
        client.answer_data(text, &json)
    }
}

// A queue, and the settings to change.
#[derive(Debug, Args)]
#[command(
    mut_group("settings", |settings| settings.required(true)),
    override_usage = "trine queue set [OPTIONS] <QUEUE>"
)]
pub(crate) struct SetArgs {
    queue: String,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    profile: ProfileSettings,
    #[command(flatten)]
    client: ClientArgs,
}

impl SetArgs {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        let Self { queue, settings, profile, client } = self;
        let connected = client.connect().await?;
        let mut shown = connected.show_queue(queue.as_str()).await?;
        if shown.line.queue.is_empty() {
            return Err(no_queue(&connected, &queue).await);
        }
        let (old_profile, of_profile) = (*shown.profile.take().unwrap_or_default(), profile.named());
        let before = settings_of(shown);
        let after = if settings.partitions.is_some() {
            let (mut policy, limits) = settings.change(before.clone());
            operations::declare_with_limits(&connected, &queue, &policy, Some(limits)).await?;
            if !of_profile.is_empty() {
                operations::amend(&connected, &queue, &of_profile).await?;
            }
            limits.suit(&mut policy);
            (policy, limits)
        } else {
            let amended = connected.amend(&queue, [settings.named, of_profile.clone()].concat()).await?;
            (*amended.policy, amended.limits)
        };
        print_changes(&before, &after);
        profile::print_changes(&connected, old_profile, &of_profile).await;
        client.answer("set", &json!({ "status": "set", "queue": queue }))
    }
}
