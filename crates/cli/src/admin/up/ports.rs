//! Checks that all ports are free before any node starts.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};

use super::plan::{COMPAT_PORTS, PORTS, Plan, port};
use super::{NODES_MAX, PORT_OFFSET_MAX, UpArgs};
use crate::admin::directory_lock;
use crate::terminal::{Failure, print_error};

/// How many offsets (10, 20 and so on) are tried to find one to suggest.
const SUGGESTIONS_MAX: u16 = 500;

/// A port that cannot be used.
struct PortInUse {
    port: u16,
    use_for: String,
    /// Whether `--no-compat-ports` does without it.
    is_compat: bool,
    why: std::io::Error,
}

/// Checks every port.
///
/// # Errors
/// One line with the first port that is taken, how many more are, and an offset at which all are free.
pub(super) fn check(args: &UpArgs) -> Result<(), Failure> {
    let offset = args.port_offset;
    let ports_in_use = ports_in_use(args, offset);
    let Some(first) = ports_in_use.first() else { return Ok(()) };
    let more = if ports_in_use.len() > 1 { format!(" (and {} more)", ports_in_use.len() - 1) } else { String::new() };
    let why = match first.why.kind() {
        ErrorKind::AddrInUse => "is in use".to_owned(),
        _ => format!("cannot be used: {}", first.why),
    };
    // A cluster without an offset may start later, and one with this offset may have stopped some of its nodes.
    let suits = |other: &u16| !collide(*other, 0) && !collide(*other, offset) && is_free(args, *other);
    let advice = match (1..=SUGGESTIONS_MAX).map(|step| step * 10).find(suits) {
        Some(step) => format!("stop the program that uses it, or try --port-offset {step}"),
        None => "stop the program that uses it, or choose another --port-offset".to_owned(),
    };
    let only_compat_ports = ports_in_use.iter().all(|ports_in_use| ports_in_use.is_compat);
    let flag = if only_compat_ports { "add --no-compat-ports, " } else { "" };
    let line = format!("port {} for {} {why}{more}: {flag}{advice}", first.port, first.use_for);
    Err(Failure::failed(line))
}

/// Lets each node start without SQS if that port is taken, as by ElasticMQ, and says so.
pub(super) async fn leave_out_taken_sqs(plan: &mut Plan) {
    let are_free = || plan.nodes.iter().filter_map(|node| node.sqs).all(|at| TcpListener::bind(at).is_ok());
    directory_lock::wait_for_ports(are_free).await;
    for node in &mut plan.nodes {
        if let Some(address) = node.sqs
            && let Err(why) = TcpListener::bind(address)
        {
            print_error(&format!("{} starts without SQS: port {} cannot be used: {why}", node.name, address.port()));
            node.sqs = None;
        }
    }
}

/// Whether no port is in use.
pub(super) fn are_free(args: &UpArgs) -> bool {
    ports_in_use(args, args.port_offset).iter().all(|ports_in_use| ports_in_use.why.kind() != ErrorKind::AddrInUse)
}

/// Whether two clusters with these offsets may need the same port: at a distance of 100, one listens for clients where
/// the other listens for its peers.
fn collide(one: u16, other: u16) -> bool {
    let firsts = |offset: u16| PORTS.map(|(_, base)| port(base, 1, offset));
    firsts(one).iter().any(|first| firsts(other).iter().any(|second| first.abs_diff(*second) < NODES_MAX.into()))
}

fn is_free(args: &UpArgs, offset: u16) -> bool {
    offset <= PORT_OFFSET_MAX && ports_in_use(args, offset).is_empty()
}

/// All ports that cannot be used. The others stay bound until all are checked, so that a port with two uses
/// counts as taken.
fn ports_in_use(args: &UpArgs, offset: u16) -> Vec<PortInUse> {
    let mut held = Vec::new();
    let mut ports_in_use = Vec::new();
    for number in 1..=args.nodes {
        for (purpose, base) in PORTS {
            let is_compat = COMPAT_PORTS.contains(&base);
            if is_compat && args.no_compat_ports {
                continue;
            }
            let port = port(base, number, offset);
            match TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
                Ok(listener) => held.push(listener),
                Err(why) => {
                    ports_in_use.push(PortInUse { port, use_for: format!("{purpose} of node{number}"), is_compat, why })
                }
            }
        }
    }
    ports_in_use
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_collide_at_the_distances_between_the_ports_of_a_node() {
        assert!([0, 6, 100, 1_000, 2_000, 2_900].iter().all(|distance| collide(50, 50 + distance)));
        assert!([10, 20, 90, 110, 500].iter().all(|distance| !collide(50, 50 + distance)));
    }
}
