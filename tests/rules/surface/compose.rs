//! Services of `docker-compose.yml` and the ports that they publish.

use std::path::Path;

use yaml_rust2::YamlLoader;

use super::Facts;

/// The facts of the compose file.
pub(crate) fn facts() -> Facts {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docker-compose.yml");
    let text = std::fs::read_to_string(path).expect("the compose file");
    let documents = YamlLoader::load_from_str(&text).expect("YAML");
    let mut facts = Facts::new();
    for (name, service) in documents[0]["services"].as_hash().expect("services") {
        let name = name.as_str().expect("a name");
        facts.insert(format!("compose: {name}"));
        for port in service["ports"].as_vec().into_iter().flatten() {
            let port = port.as_str().map_or_else(|| format!("{port:?}"), str::to_owned);
            facts.insert(format!("compose: {name} publishes {port}"));
        }
    }
    facts
}
