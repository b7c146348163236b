//! Roles: the permissions that one kind of program needs on the names of its application.
//!
//! A role is expanded when the file is read, so nothing else knows of roles.

use super::Permission;

/// Each role, and its actions on names. A worker manages its schedules, and the outbox's relay removes its own fences.
const ROLES: [(&str, &[&str]); 5] = [
    ("producer", &["queue:send,look", "lock:hold,look", "cache:*"]),
    ("worker", &["queue:*", "lock:*", "cache:*"]),
    ("celery", &["queue:*", "cache:read,write,look"]),
    ("viewer", &["queue:look", "lock:look", "cache:look"]),
    ("operator", &["queue:*", "lock:*", "cache:*"]),
];

/// The permissions of a line such as `worker shop.*`.
pub(super) fn permissions(line: &str) -> Result<Vec<Permission>, String> {
    let (role, pattern) = line.split_once(' ').unwrap_or((line, ""));
    let Some((_, granted)) = ROLES.iter().find(|(name, _)| *name == role) else {
        return Err(format!("'{role}' is no role: expected {}", ROLES.map(|(name, _)| name).join(", ")));
    };
    if pattern.is_empty() {
        return Err(format!("'{role}' does not say of what: add a prefix, as in '{role} shop.*', or a name, or '*'"));
    }
    if pattern.contains('{') {
        return Err(format!(
            "'{pattern}' has a tag: name it without braces, because a role on 'shop' covers '{{shop}}*'"
        ));
    }
    let mut permissions = Vec::new();
    for names in with_tags(pattern) {
        for actions in *granted {
            permissions.push(format!("{actions} {names}").parse()?);
        }
    }
    if role == "operator" {
        permissions.push("node:metrics".parse()?);
    }
    Ok(permissions)
}

/// Adds the names that begin with one of the pattern's names as a tag. The results of the queue `mail` are under
/// `{mail}`, and those of its partitions under `{mail#`.
fn with_tags(pattern: &str) -> Vec<String> {
    match pattern {
        "*" => vec![pattern.to_owned()],
        prefix if prefix.ends_with('*') => vec![prefix.to_owned(), format!("{{{prefix}")],
        name => vec![name.to_owned(), format!("{{{name}}}*"), format!("{{{name}#*")],
    }
}

#[cfg(test)]
mod tests {
    use super::super::missing;
    use super::*;

    #[test]
    fn a_role_covers_its_application_and_no_other() {
        for (role, asked, want) in [
            ("worker shop.*", "queue:take,manage shop.mail#2", true),
            ("worker shop.*", "cache:write {shop.mail}:job:*", true),
            ("worker shop.*", "cache:read {shop2.mail}:job:1", false),
            ("worker shop.*", "lock:look schedules/1", false),
            ("worker shop.*", "node:metrics", false),
            ("worker mail", "cache:write {mail#*", true),
            ("worker mail", "cache:write {mail}:job:*", true),
            ("worker mail", "cache:read {mail2}:job:1", false),
            ("producer shop.*", "cache:read {shop.mail}:job:1", true),
            ("producer shop.*", "queue:take shop.mail", false),
            ("producer shop.*", "queue:manage shop.mail", false),
            ("viewer *", "queue:look a", true),
            ("viewer *", "cache:read a", false),
            ("operator *", "node:metrics", true),
            ("operator *", "cluster:backup", false),
        ] {
            let asked: Permission = asked.parse().unwrap();
            assert_eq!(missing(&permissions(role).unwrap(), &asked.needs()).is_none(), want, "{role}: {asked}");
        }
    }

    #[test]
    fn a_mistake_is_named() {
        for (line, words) in [
            ("wroker a*", "expected producer, worker"),
            ("worker", "'worker shop.*'"),
            ("worker {a}*", "without braces"),
            ("worker a*b", "before its end"),
        ] {
            let error = permissions(line).unwrap_err();
            assert!(error.contains(words), "{line}: {error}");
        }
    }
}
