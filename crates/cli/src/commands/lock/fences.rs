//! The commands for fences: `fence`, `fences` and `unfence`.

use serde_json::json;
use trine_protocol::lock::FenceView;
use trine_protocol::operations::{list_fences, unfence_prefix};

use super::queries::seconds;
use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, layout, print, print_json};

/// Checks a token for a resource.
pub(super) async fn fence(
    client: &ClientArgs,
    resource: &str,
    token: u64,
    ttl_ms: Option<u64>,
) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let before = match ttl_ms {
        None => connected.fence(resource, token).await?.before,
        Some(ttl_ms) => connected.fence_for(resource, token, ttl_ms).await?.before,
    };
    let object = json!({ "status": "passed", "resource": resource, "fencing_token": token, "before": before });
    client.answer(format!("passed, the highest token before was {before}"), &object)
}

/// Lists the fences of every group.
pub(super) async fn list(client: &ClientArgs, prefix: &str) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let fences = list_fences(&connected, connected.ring().groups(), prefix).await?;
    if client.json {
        for FenceView { resource, token, left_ms, identity } in &fences {
            let object =
                json!({ "resource": resource, "fencing_token": token, "left_ms": left_ms, "identity": identity });
            print_json(&object)?;
        }
        return Ok(Exit::Done);
    }
    let row = |FenceView { resource, token, left_ms, identity }: &FenceView| {
        let left = if *left_ms == 0 { "for ever".to_owned() } else { seconds(*left_ms) };
        let identity = if identity.is_empty() { "-" } else { identity };
        [resource.clone(), token.to_string(), left, identity.to_owned()]
    };
    print(layout::headed(["RESOURCE", "TOKEN", "LASTS", "IDENTITY"], fences.iter().map(row)).as_bytes())?;
    Ok(Exit::Done)
}

/// Removes the fence of one resource.
pub(super) async fn remove(client: &ClientArgs, resource: &str, token: u64) -> Result<Exit, Failure> {
    let removed = client.connect().await?.unfence(resource, token).await?.token;
    if removed == 0 {
        return Err(Failure::new(Exit::Nothing, format!("'{resource}' has no fence")));
    }
    let object = json!({ "status": "removed", "resource": resource, "fencing_token": removed });
    client.answer(format!("removed, the highest token was {removed}"), &object)
}

/// Removes the fences of all resources with a prefix.
pub(super) async fn remove_all(client: &ClientArgs, prefix: &str) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let removed = unfence_prefix(&connected, connected.ring().groups(), prefix).await?;
    client.answer(format!("removed {removed}"), &json!({ "status": "removed", "prefix": prefix, "removed": removed }))
}
