//! Names in a request that its route does not know. Programs may rely on being answered all the same, so the routes
//! ignore such names and list them at the end of the answer. Those of `v1` refuse them instead.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::compat::field::Field;
use crate::compat::table::Route;
pub(crate) use trine_text::missing::nearest_of;

/// The most names that an answer lists.
pub(crate) const NAMES_MAX: usize = 16;
/// Characters after which a listed name is cut.
pub(crate) const NAME_CHARS_MAX: usize = 64;

/// The unknown names of a request.
#[derive(Debug, Default)]
pub(crate) struct Unknown(Vec<Name>);

#[derive(Debug)]
struct Name {
    name: String,
    /// The known name that was probably meant.
    near: Option<String>,
}

/// The members that an answer gets at its end.
#[derive(Serialize)]
struct Members<'a> {
    ignored: BTreeSet<&'a str>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    did_you_mean: BTreeMap<&'a str, &'a str>,
}

impl Unknown {
    /// Adds the parameters of a query that the route does not know.
    pub(crate) fn add_query(&mut self, route: &Route, names: impl Iterator<Item = String>) {
        self.add(names, |name| nearest(name, route.query).map(str::to_owned));
    }

    /// Adds the members of a body that the route does not know. One that belongs in the query is shown with a `?`.
    pub(crate) fn add_body(&mut self, route: &Route, names: impl Iterator<Item = String>) {
        self.add(names, |name| {
            let in_body = nearest(name, route.body).map(str::to_owned);
            in_body.or_else(|| nearest(name, route.query).map(|known| format!("?{known}")))
        });
    }

    fn add(&mut self, names: impl Iterator<Item = String>, near: impl Fn(&str) -> Option<String>) {
        for name in names.take(NAMES_MAX - self.0.len()) {
            let name: String = name.chars().take(NAME_CHARS_MAX).collect();
            let near = near(&name);
            self.0.push(Name { name, near });
        }
    }

    /// A JSON object with the members for the answer, or nothing if no name was ignored.
    pub(crate) fn members(&self) -> Option<Vec<u8>> {
        let members = (!self.0.is_empty()).then(|| Members {
            ignored: self.0.iter().map(|unknown| unknown.name.as_str()).collect(),
            did_you_mean: self.0.iter().filter_map(|one| Some((one.name.as_str(), one.near.as_deref()?))).collect(),
        })?;
        Some(serde_json::to_vec(&members).expect("names and strings have a JSON form"))
    }
}

fn nearest(name: &str, fields: &[Field]) -> Option<&'static str> {
    nearest_of(name, &mut fields.iter().map(|field| field.name))
}
