//! Serves `/openapi.json`: the stored description of the frozen routes, and the generated one of the complete API.
//!
//! In the stored file each body has a `title` that begins with `Compat`. A generator would otherwise make up a name,
//! such as `AckRequest`, and silently replace the component of the complete API that has it. Answers are open, as they
//! are there.

use std::sync::LazyLock;

use bytes::Bytes;
use hyper::StatusCode;
use serde_json::Value;

use crate::http::reply::{JSON, Reply};
use crate::v1;

static DESCRIPTION: LazyLock<Bytes> = LazyLock::new(|| {
    let mut api = stored();
    api["info"]["version"] = env!("CARGO_PKG_VERSION").into();
    v1::describe::add_to(&mut api);
    api.to_string().into()
});

pub(crate) fn stored() -> Value {
    include_str!("openapi.json").parse().expect("a test reads the file")
}

/// `GET /openapi.json`.
pub(crate) fn reply() -> Reply {
    Reply::text(StatusCode::OK, JSON, DESCRIPTION.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat::field::{Field, Kind, Presence};
    use crate::compat::table::ROUTES;
    use crate::http::unknown::{NAME_CHARS_MAX, NAMES_MAX};

    fn assert_describes(schema: &Value, is_required: bool, field: &Field) {
        let (min, max, length_max) = match field.kind {
            Kind::Name { bytes_max } => (None, None, Some(bytes_max as u64)),
            Kind::Integer { min, max } => (Some(min), Some(max).filter(|max| *max != u64::MAX), None),
            Kind::Text | Kind::Any => (None, None, None),
        };
        let default = if let Presence::Default(number) = field.presence { Some(number) } else { None };
        let described = ["minimum", "maximum", "maxLength", "default"].map(|word| schema[word].as_u64());
        assert_eq!(described, [min, max, length_max, default], "{}", field.name);
        assert_eq!(is_required, field.presence == Presence::Required, "{}", field.name);
    }

    #[test]
    fn the_stored_description_has_the_routes_of_the_table_with_their_fields() {
        let api = stored();
        assert!(api["paths"].as_object().unwrap().keys().eq(ROUTES.iter().map(|route| route.path)));
        for route in ROUTES {
            let operation = &api["paths"][route.path][route.verb.to_lowercase()];
            assert!(operation.is_object(), "{}", route.path);
            let parameters = operation["parameters"].as_array().cloned().unwrap_or_default();
            assert_eq!(parameters.len(), route.query.len(), "{}", route.path);
            for (parameter, field) in parameters.iter().zip(route.query) {
                assert_eq!(parameter["name"], field.name);
                assert_describes(&parameter["schema"], parameter["required"] == true, field);
            }
            let body = &operation["requestBody"]["content"]["application/json"]["schema"];
            let members = body["properties"].as_object().cloned().unwrap_or_default();
            assert!(members.keys().eq(route.body.iter().map(|field| field.name)), "{}", route.path);
            for field in route.body {
                let is_required = body["required"].as_array().unwrap().contains(&field.name.into());
                assert_describes(&members[field.name], is_required, field);
            }
        }
        let ignored = &api["components"]["schemas"]["Error"]["properties"]["ignored"];
        assert!(ignored["maxItems"] == NAMES_MAX && ignored["items"]["maxLength"] == NAME_CHARS_MAX);
    }
}
