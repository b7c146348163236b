//! Derives the files of each folder from the plan and the templates.

use std::net::IpAddr;
use std::slice;

use serde_json::json;
use trine_protocol::tls::Files;

use crate::admin::cert::{CertificateAuthority, Subject};
use crate::terminal::{Failure, shell_word};

use super::plan::{CLIENT_PORT, HTTP_PORT, Node, PEER_PORT};
use super::{Folder, InitArgs, Plan, access};

/// The functions with which every folder's script `install` begins.
const INSTALL: &str = include_str!("templates/install.sh");

pub(super) struct Renderer<'a> {
    pub(super) args: &'a InitArgs,
    pub(super) plan: &'a Plan,
    pub(super) authority: CertificateAuthority,
    pub(super) folder: &'a mut Folder,
}

/// Replaces each `@NAME@` of a template.
pub(super) fn fill(template: &str, values: &[(&str, &str)]) -> String {
    values.iter().fold(template.to_owned(), |text, (name, value)| text.replace(&format!("@{name}@"), value))
}

/// The unit of a node. `settings` is the line that gives the node its settings.
fn node_unit(settings: &str, program: &str) -> String {
    fill(include_str!("templates/trine.service"), &[("SETTINGS", settings), ("PROGRAM", program)])
}

impl Renderer<'_> {
    pub(super) fn write_all(mut self, access_file: &str) -> Result<(), Failure> {
        self.folder
            .create(".gitignore", "# Keys, and restored data.\n*.pem\n*.pem.new\n*.key\n*.token\n/node*/data/\n")?;
        for node in &self.plan.nodes {
            self.node(node, access_file)?;
        }
        for (name, command) in &self.plan.applications {
            self.application(name, command)?;
        }
        self.backup()?;
        self.prometheus()?;
        self.operator()
    }

    fn node(&mut self, node: &Node, access_file: &str) -> Result<(), Failure> {
        let name = &node.name;
        self.certificate(&format!("{name}/node.pem"), Subject::Node(name, slice::from_ref(&node.host)))?;
        let unit = node_unit("Environment=TRINE_CONFIG=/etc/trine/trine.toml", "trine");
        let install = [INSTALL, include_str!("templates/install-node.sh")].concat();
        let settings = self.settings(node);
        self.files(
            name,
            &[("trine.toml", &settings), ("access.toml", access_file), ("trine.service", &unit), ("install", &install)],
        )
    }

    fn settings(&self, node: &Node) -> String {
        let mut own = vec![format!("node = {}", json!(node.name))];
        own.extend(node.zone.iter().map(|zone| format!("zone = {}", json!(zone))));
        own.extend(node.joins.then(|| "join = true".to_owned()));
        // A machine's own name often resolves to loopback, and behind NAT it does not have its public address.
        let any_address = match node.host.parse::<IpAddr>() {
            Ok(address) if address.is_loopback() => None,
            Ok(IpAddr::V6(_)) => Some("[::]"),
            Ok(IpAddr::V4(_)) | Err(_) => Some("0.0.0.0"),
        };
        for (kind, port) in [("client", CLIENT_PORT), ("peer", PEER_PORT), ("http", HTTP_PORT)] {
            own.extend(any_address.map(|address| format!("listen-{kind} = \"{address}:{port}\"")));
        }
        let (own, groups, members) =
            (own.join("\n"), self.plan.groups.to_string(), format!("{:#}", json!(node.members)));
        fill(
            include_str!("templates/trine.toml"),
            &[("OWN", &own), ("ID", &self.plan.cluster_id), ("GROUPS", &groups), ("MEMBERS", &members)],
        )
    }

    fn application(&mut self, name: &str, command: &str) -> Result<(), Failure> {
        for role in access::ROLES {
            self.certificate(&format!("{name}/{role}.pem"), Subject::Client(&access::identity(name, role)))?;
            let variables = self.variables("", &format!("/etc/trine-{name}/{role}.pem"));
            self.files(name, &[(&format!("{role}.env"), &variables)])?;
        }
        // To systemd, a percent sign begins a specifier.
        let values = [("APP", name), ("COMMAND", &command.replace('%', "%%"))];
        let unit = fill(include_str!("templates/worker.service"), &values);
        let install = [INSTALL, &fill(include_str!("templates/install-application.sh"), &values)].concat();
        self.files(name, &[(&format!("{name}-worker.service"), &unit), ("install", &install)])
    }

    fn backup(&mut self) -> Result<(), Failure> {
        self.certificate("backup/backup.pem", Subject::Client("backup"))?;
        self.files(
            "backup",
            &[
                ("backup.env", &self.variables("", "/etc/trine-backup/backup.pem")),
                ("recipients", &format!("{}\n", self.plan.backup_recipient)),
                ("trine-backup.service", include_str!("templates/trine-backup.service")),
                ("trine-backup.timer", include_str!("templates/trine-backup.timer")),
                ("install", &[INSTALL, include_str!("templates/install-backup.sh")].concat()),
            ],
        )
    }

    fn prometheus(&mut self) -> Result<(), Failure> {
        self.certificate("prometheus/prometheus.pem", Subject::Client("prometheus"))?;
        // The alerts and dashboards tell the nodes apart by this label.
        let target = |node: &Node| json!({ "targets": [node.address(HTTP_PORT)], "labels": { "node": node.name } });
        let targets = serde_json::Value::from_iter(self.plan.nodes.iter().map(target));
        self.files(
            "prometheus",
            &[
                ("nodes.json", &format!("{targets:#}\n")),
                ("prometheus.yml", include_str!("templates/prometheus.yml")),
                ("alerts.yml", include_str!("templates/alerts.yml")),
                ("trine-prometheus.service", include_str!("templates/trine-prometheus.service")),
                ("install", &[INSTALL, include_str!("templates/install-prometheus.sh")].concat()),
            ],
        )
    }

    fn operator(&mut self) -> Result<(), Failure> {
        let certificate = "operator/operator.pem";
        self.certificate(certificate, Subject::Client("operator"))?;
        let variables = self.variables("export ", &self.folder.path(certificate).display().to_string());
        let authority = self.authority.certificate.clone();
        self.files(
            "operator",
            &[("env", &variables), ("ca.crt", &authority), ("deploy", include_str!("templates/deploy.sh"))],
        )
    }

    /// The variables with which a client connects. Both systemd and a shell read these lines.
    fn variables(&self, keyword: &str, certificate: &str) -> String {
        let addresses = |scheme: &str, port| {
            Vec::from_iter(self.plan.nodes.iter().map(|node| format!("{scheme}{}", node.address(port)))).join(",")
        };
        let variables = [
            ("TRINE_ENDPOINTS", addresses("", CLIENT_PORT)),
            ("TRINE_URLS", addresses("https://", HTTP_PORT)),
            ("TRINE_TLS_DIR", certificate.to_owned()),
        ];
        // A comma alone needs no quotes here, and Docker's `--env-file` would take them for a part of the value.
        let needs_quotes = |value: &str| value.split(',').any(|item| shell_word(item) != item);
        let quoted = |value: String| if needs_quotes(&value) { shell_word(&value) } else { value };
        variables.map(|(name, value)| format!("{keyword}{name}={}\n", quoted(value))).concat()
    }

    fn files(&mut self, subfolder: &str, files: &[(&str, &str)]) -> Result<(), Failure> {
        files.iter().try_for_each(|(file, text)| self.folder.generate(&format!("{subfolder}/{file}"), text))
    }

    /// Makes a certificate that is missing, and with `--renew` renews one that exists.
    fn certificate(&mut self, file: &str, subject: Subject<'_>) -> Result<(), Failure> {
        let old = self.folder.read_text(file)?;
        if old.is_some() {
            let usable = Files::read(&self.folder.path(file)).and_then(|files| files.certificates());
            usable.map_err(|why| Failure::failed(format!("{why}. To get a new key and certificate, delete {file}")))?;
        }
        if old.is_some() && !self.args.renew {
            self.folder.note_conflict(file);
            return Ok(());
        }
        let signed = self.authority.sign(subject, old.as_deref().map(str::as_bytes), self.args.days)?;
        self.folder.generate(file, &signed.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_of_the_debian_package_is_that_of_the_template() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/debian/trine.service");
        let unit = node_unit("EnvironmentFile=/etc/trine/trine.env", "/usr/bin/trine");
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::write(path, &unit).unwrap();
        }
        assert_eq!(std::fs::read_to_string(path).unwrap(), unit, "run this test with UPDATE_GOLDEN=1");
    }
}
