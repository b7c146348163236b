//! Commands that show locks, and `force-release`.

use std::fmt::Write;

use serde_json::{Value, json};
use trine_gateway::paging;
use trine_protocol::error::Outcome;
use trine_protocol::lock::{
    ClientExplained, ClientHold, ClientWait, Ending, HolderView, ListLocks, LockExplained, LockView, Mode, Previous,
    WaiterView,
};
use trine_protocol::{Error, ErrorCode};
use trine_text::printable::escaped;

use crate::terminal::client::{ClientArgs, with_text};
use crate::terminal::output::is_for_people;
use crate::terminal::{Exit, Failure, human, layout, print, print_error, print_json, shown};

/// A duration for standard output.
pub(super) fn seconds(ms: u64) -> String {
    if is_for_people() { human::span(ms) } else { format!("{}.{} s", ms / 1_000, ms % 1_000 / 100) }
}

/// Explains why a group did not answer.
fn no_answer(group: u32, error: &Error) -> String {
    match error.code {
        ErrorCode::NoLeader | ErrorCode::DeadlineExceeded | ErrorCode::Unreachable => {
            format!("no quorum in group {group}: {}", error.message)
        }
        _ => format!("group {group}: {error}"),
    }
}

/// Lists the locks of every group.
pub(super) async fn list(client: &ClientArgs, prefix: &str) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let mut all = Vec::new();
    let mut exit = Exit::Done;
    for group in 0..connected.ring().groups() {
        let listing = ListLocks { group, prefix: prefix.to_owned(), after: String::new() };
        match paging::each(&connected, listing, &mut |view| all.push(view)).await {
            Ok(()) => {}
            // Every group would say the same.
            Err(error) if error.code.outcome() == Outcome::Refused => return Err(error.into()),
            Err(error) => {
                exit = Exit::Incomplete;
                print_error(&no_answer(group, &error));
            }
        }
    }
    all.sort_by(|one, other| one.lock.cmp(&other.lock));
    match client.json {
        true => all.iter().try_for_each(|view| print_json(&view_json(view)))?,
        false => print(table(&all).as_bytes())?,
    }
    Ok(exit)
}

fn table(all: &[LockView]) -> String {
    let row = |view: &LockView| {
        let (holder, token, held, lease) = match &view.holder {
            Some(holder) => {
                let more = if view.holders > 1 { format!(" and {} more", view.holders - 1) } else { String::new() };
                let lease = if holder.session > 0 { "session".to_owned() } else { seconds(holder.lease_left_ms) };
                (format!("{}{more}", holder.client), holder.token.to_string(), seconds(holder.held_ms), lease)
            }
            None => ("-".to_owned(), "-".to_owned(), "-".to_owned(), "-".to_owned()),
        };
        let waited = if view.waiters > 0 { seconds(view.waited_ms) } else { "-".to_owned() };
        [view.lock.clone(), holder, token, held, lease, view.waiters.to_string(), waited]
    };
    layout::headed(["LOCK", "HOLDER", "TOKEN", "HELD", "LEASE LEFT", "WAITERS", "FIRST WAITS"], all.iter().map(row))
}

/// Explains the state of a lock.
pub(super) async fn explain(client: &ClientArgs, lock: &str) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let explained = connected.explain_lock(lock).await.map_err(|error| Failure {
        line: no_answer(connected.ring().group_of_lock(lock), &error),
        ..Failure::from(error)
    })?;
    let mut text = format!("lock {}, group {}\n", escaped(lock), explained.group);
    write_lock(&mut text, lock, &explained);
    client.answer_lines(text.trim_end(), &explained_json(lock, &explained))
}

fn write_lock(text: &mut String, lock: &str, explained: &LockExplained) {
    let LockExplained { holders, holders_total, waiters, waiters_total, delayed_ms, previous, .. } = explained;
    for holder in holders {
        let _ = writeln!(text, "  held by {}", holder_words(holder));
    }
    if *holders_total as usize > holders.len() {
        let _ = writeln!(text, "  and {} more", *holders_total as usize - holders.len());
    }
    if *delayed_ms > 0 {
        let why = "its last holder asked for a minimum hold time, or for a delay in case it dies";
        let _ = writeln!(text, "  nobody can get it for {}: {why}", seconds(*delayed_ms));
    } else if holders.is_empty() {
        let _ = writeln!(text, "  nobody holds it");
    }
    let mut before: Vec<&str> = holders.iter().map(|holder| holder.client.as_str()).collect();
    for waiter in waiters {
        let _ = writeln!(text, "  {}", waiter_words(waiter, lock, &before));
        before.push(&waiter.client);
    }
    if *waiters_total as usize > waiters.len() {
        let _ = writeln!(text, "  and {} more are waiting", *waiters_total as usize - waiters.len());
    }
    if let Some(previous) = previous {
        let _ = writeln!(text, "  {}", previous_words(previous));
    }
}

fn mode_words(mode: Mode) -> String {
    match mode {
        Mode::Exclusive => String::new(),
        Mode::Shared => ", shared".to_owned(),
        Mode::Permits { count, of } => format!(", {count} of {of} permits"),
    }
}

/// A client, with the identity to which its name belongs.
fn named(client: &str, identity: &str) -> String {
    if identity.is_empty() { client.to_owned() } else { format!("{client} of {identity}") }
}

fn holder_words(holder: &HolderView) -> String {
    let HolderView { client, token, mode, held_ms, lease_left_ms, session, depth, note, identity } = holder;
    let ends = match session {
        0 => format!("lease ends in {}", seconds(*lease_left_ms)),
        session => format!("until session {session} ends"),
    };
    let depth = if *depth > 1 { format!(", entered {depth} times") } else { String::new() };
    let note = if note.is_empty() { String::new() } else { format!(", note {:?}", String::from_utf8_lossy(note)) };
    let client = escaped(&named(client, identity)).into_owned();
    format!("{client} for {}, token {token}, {ends}{}{depth}{note}", seconds(*held_ms), mode_words(*mode))
}

fn waiter_words(waiter: &WaiterView, lock: &str, before: &[&str]) -> String {
    let gives_up = match waiter.gives_up_in_ms {
        0 => "never gives up".to_owned(),
        ms => format!("gives up in {}", seconds(ms)),
    };
    let others: Vec<&str> = waiter.locks.iter().map(String::as_str).filter(|other| *other != lock).collect();
    let others = if others.is_empty() { String::new() } else { format!(", together with {}", others.join(", ")) };
    let behind = if before.is_empty() { "first in line".to_owned() } else { format!("behind {}", before.join(", ")) };
    let client = named(&waiter.client, &waiter.identity);
    let waited = seconds(waiter.waited_ms);
    let words =
        format!("{client} has waited {waited} for {lock}{others}, {behind}, {gives_up}{}", mode_words(waiter.mode));
    escaped(&words).into_owned()
}

fn previous_words(previous: &Previous) -> String {
    let how = match previous.ending {
        Ending::Released => "released by",
        Ending::Expired => "expired while held by",
        Ending::Forced => "taken away from",
    };
    let left = match previous.left.is_empty() {
        true => String::new(),
        false => format!(", which left the note {:?}", String::from_utf8_lossy(&previous.left)),
    };
    format!("last {how} {}, token {}{left}", escaped(&previous.client), previous.token)
}

/// Shows the locks that a client holds and waits for, in every group.
pub(super) async fn explain_client(client: &ClientArgs, name: &str) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let mut text = format!("client {}\n", escaped(name));
    let mut groups = Vec::new();
    let mut complete = true;
    for group in 0..connected.ring().groups() {
        match connected.explain_client(group, name).await {
            Ok(explained) => {
                write_client(&mut text, &explained);
                groups.push(client_json(group, &explained));
            }
            Err(error) => {
                complete = false;
                let why = no_answer(group, &error);
                let _ = writeln!(text, "  {}", escaped(&why));
                groups.push(json!({ "group": group, "error": why }));
            }
        }
    }
    if text.lines().count() == 1 {
        text.push_str("  holds nothing and waits for nothing\n");
    }
    client.answer_lines(text.trim_end(), &json!({ "client": name, "groups": groups }))?;
    Ok(if complete { Exit::Done } else { Exit::Incomplete })
}

fn write_client(text: &mut String, explained: &ClientExplained) {
    for held in &explained.holds {
        let lock = escaped(&held.lock);
        let _ = writeln!(text, "  holds {lock}, {} waiting: {}", held.waiters, holder_words(&held.hold));
    }
    for wait in &explained.waits {
        let before: Vec<&str> = wait.behind.iter().map(String::as_str).collect();
        let _ = writeln!(text, "  {}", waiter_words(&wait.wait, &wait.lock, &before));
        for holder in &wait.holders {
            let _ = writeln!(text, "    held by {}", holder_words(holder));
        }
        if wait.delayed_ms > 0 {
            let _ = writeln!(text, "    nobody can get it for {}", seconds(wait.delayed_ms));
        }
    }
}

/// Takes a lock away from all its holders.
pub(super) async fn force_release(client: &ClientArgs, lock: &str, through: Option<u64>) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let is_delayed = async || {
        trine_protocol::operations::probe(connected.explain_lock(lock))
            .await
            .is_ok_and(|explained| explained.delayed_ms > 0)
    };
    let was_delayed = is_delayed().await;
    let forced = trine_protocol::operations::force_release(&connected, lock.to_owned(), through).await?;
    let done = match forced.holders.is_empty() {
        false => format!("taken from {}", shown(&forced.holders.join(", "))),
        true if forced.spared > 0 => {
            return Err(Failure::refused(format!("only later grants hold lock '{lock}', and stay")));
        }
        true if was_delayed && !is_delayed().await => "ended the minimum hold time".to_owned(),
        true => return Err(Failure::new(Exit::Nothing, format!("nobody holds lock '{lock}'"))),
    };
    let object = json!({ "status": "released", "lock": lock, "holders": forced.holders, "fencing_token": forced.token, "spared": forced.spared });
    client.answer_data(format!("{} {done}", forced.token), &object)
}

// ------------------------------------------------------------------------------------------ JSON

fn mode_json(mode: Mode) -> Value {
    match mode {
        Mode::Exclusive => json!("exclusive"),
        Mode::Shared => json!("shared"),
        Mode::Permits { count, of } => json!({ "permits": count, "of": of }),
    }
}

fn holder_json(holder: &HolderView) -> Value {
    let HolderView { client, token, mode, held_ms, lease_left_ms, session, depth, note, identity } = holder;
    let object = json!({
        "client": client, "fencing_token": token, "mode": mode_json(*mode), "held_ms": held_ms,
        "lease_left_ms": lease_left_ms, "session": session, "depth": depth,
    });
    with_identity(with_text(object, "note", note), identity)
}

fn with_identity(mut object: Value, identity: &str) -> Value {
    if !identity.is_empty() {
        object["identity"] = identity.into();
    }
    object
}

fn waiter_json(waiter: &WaiterView) -> Value {
    let WaiterView { client, mode, waited_ms, gives_up_in_ms, locks, identity } = waiter;
    let object = json!({
        "client": client, "mode": mode_json(*mode), "waited_ms": waited_ms, "gives_up_in_ms": gives_up_in_ms, "locks": locks,
    });
    with_identity(object, identity)
}

fn previous_json(previous: &Previous) -> Value {
    let ending = match previous.ending {
        Ending::Released => "released",
        Ending::Expired => "expired",
        Ending::Forced => "forced",
    };
    let object = json!({ "ending": ending, "client": previous.client, "fencing_token": previous.token });
    with_text(object, "left", &previous.left)
}

fn explained_json(lock: &str, explained: &LockExplained) -> Value {
    let LockExplained { group, holders, holders_total, waiters, waiters_total, delayed_ms, previous } = explained;
    json!({
        "lock": lock, "group": group, "holders": holders.iter().map(holder_json).collect::<Vec<_>>(), "holders_total": holders_total,
        "waiters": waiters.iter().map(waiter_json).collect::<Vec<_>>(), "waiters_total": waiters_total, "delayed_ms": delayed_ms,
        "previous": previous.as_ref().map(previous_json),
    })
}

fn client_json(group: u32, explained: &ClientExplained) -> Value {
    let hold =
        |held: &ClientHold| json!({ "lock": held.lock, "hold": holder_json(&held.hold), "waiters": held.waiters });
    let wait = |wait: &ClientWait| {
        json!({
            "lock": wait.lock, "wait": waiter_json(&wait.wait), "behind": wait.behind,
            "holders": wait.holders.iter().map(holder_json).collect::<Vec<_>>(), "delayed_ms": wait.delayed_ms,
        })
    };
    json!({
        "group": group, "holds": explained.holds.iter().map(hold).collect::<Vec<_>>(),
        "waits": explained.waits.iter().map(wait).collect::<Vec<_>>(),
    })
}

fn view_json(view: &LockView) -> Value {
    json!({
        "lock": view.lock, "holder": view.holder.as_ref().map(holder_json), "holders": view.holders, "waiters": view.waiters,
        "waited_ms": view.waited_ms,
    })
}
