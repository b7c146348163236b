//! The values of the Helm chart, which users name in their own files.

use yaml_rust2::{Yaml, YamlLoader};

use super::Facts;

/// The path of each value in `values.yaml`.
pub(crate) fn facts() -> Facts {
    let documents = YamlLoader::load_from_str(include_str!("../../../deploy/helm/values.yaml")).expect("YAML");
    let mut facts = Facts::new();
    paths(&documents[0], "chart: ", &mut facts);
    facts
}

fn paths(values: &Yaml, parent: &str, facts: &mut Facts) {
    for (name, value) in values.as_hash().into_iter().flatten() {
        let path = format!("{parent}.{}", name.as_str().expect("a name"));
        paths(value, &path, facts);
        facts.insert(path);
    }
}
