//! The table of the routes for compatibility. The dispatcher, the validator, the OpenAPI description, the documentation
//! pages and the tests all read it, so they cannot disagree.

use super::route::Route;
use super::{contract, extras};

/// Every route, in the order of the documentation.
const TABLE: &[&[Route]] = &[
    contract::DESCRIBE_ROUTES,
    contract::QUEUE_ROUTES,
    contract::LOCK_ROUTES,
    extras::locks::ROUTES,
    contract::CACHE_ROUTES,
    contract::DOCUMENTATION_ROUTES,
    contract::HEALTH_ROUTES,
    extras::queues::ROUTES,
];

pub(in crate::api) fn all() -> impl Iterator<Item = &'static Route> {
    TABLE.iter().copied().flatten()
}

/// Finds the route of a path. Each path has one.
pub(in crate::api) fn find(path: &str) -> Option<&'static Route> {
    all().find(|route| route.path == path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_path_and_each_id_stands_once_and_examples_are_bodies() {
        for (index, route) in all().enumerate() {
            for other in all().take(index) {
                assert_ne!(route.path, other.path);
                assert_ne!(route.id, other.id);
            }
            assert_eq!(route.body.is_some(), !route.body_example.is_empty(), "{}", route.path);
            assert_eq!(route.body.is_some(), serde_json::from_str::<serde_json::Value>(route.body_example).is_ok());
        }
    }
}
