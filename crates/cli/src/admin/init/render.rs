//! Derives the files of each folder from the plan and the templates.

use std::collections::BTreeSet;
use std::iter;
use std::net::IpAddr;

use serde_json::json;
use trine_protocol::tls::{Certificate, Files};

use crate::admin::cert::{CertificateAuthority, Subject};
use crate::terminal::{Failure, shell_word};

use super::plan::{CLIENT_PORT, HTTP_PORT, Node, PEER_PORT};
use super::{BROWSER, Folder, InitArgs, Plan, access};

/// The functions with which every folder's script `install` begins.
const INSTALL: &str = include_str!("templates/install.sh");
/// The lines with which a unit waits for the clock.
const CLOCK: &str = include_str!("templates/wait-for-clock.conf").trim_ascii_end();

pub(super) struct Renderer<'a> {
    pub(super) args: &'a InitArgs,
    pub(super) plan: &'a Plan,
    pub(super) authority: CertificateAuthority,
    pub(super) folder: &'a mut Folder,
    pub(super) warnings: &'a mut Vec<String>,
}

/// Replaces each `@NAME@` of a template.
pub(super) fn fill(template: &str, values: &[(&str, &str)]) -> String {
    values.iter().fold(template.to_owned(), |text, (name, value)| text.replace(&format!("@{name}@"), value))
}

/// The unit of a node. `settings` is the line that gives the node its settings.
fn node_unit(settings: &str, program: &str) -> String {
    fill(include_str!("templates/trine.service"), &[("SETTINGS", settings), ("CLOCK", CLOCK), ("PROGRAM", program)])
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
        self.browser()?;
        self.operator()
    }

    fn node(&mut self, node: &Node, access_file: &str) -> Result<(), Failure> {
        let name = &node.name;
        let aliases = self.plan.aliases.iter().filter(|alias| **alias != node.host);
        let hosts = Vec::from_iter(iter::once(&node.host).chain(aliases).cloned());
        self.certificate(&format!("{name}/node.pem"), Subject::Node(name, &hosts))?;
        let unit = node_unit("Environment=TRINE_CONFIG=/etc/trine/trine.toml", "trine");
        let install = [INSTALL, include_str!("templates/install-node.sh")].concat();
        let settings = self.settings(node);
        self.files(name, &[("access.toml", access_file)])?;
        self.installed(name, &[("trine.toml", &settings), ("trine.service", &unit), ("install", &install)])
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
        }
        let [producer, worker] = access::ROLES.map(|role| self.variables("", &format!("/etc/trine-{name}/{role}.pem")));
        // To systemd, a percent sign begins a specifier.
        let values = [("APP", name), ("COMMAND", &command.replace('%', "%%"))];
        let unit = fill(include_str!("templates/worker.service"), &values);
        let install = [INSTALL, &fill(include_str!("templates/install-application.sh"), &values)].concat();
        self.installed(
            name,
            &[
                ("producer.env", &producer),
                ("worker.env", &worker),
                (&format!("{name}-worker.service"), &unit),
                ("install", &install),
            ],
        )
    }

    fn backup(&mut self) -> Result<(), Failure> {
        self.certificate("backup/backup.pem", Subject::Client("backup"))?;
        self.installed(
            "backup",
            &[
                ("backup.env", &self.variables("", "/etc/trine-backup/backup.pem")),
                ("recipients", &format!("{}\n", self.plan.backup_recipient)),
                ("trine-backup.service", &fill(include_str!("templates/trine-backup.service"), &[("CLOCK", CLOCK)])),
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
        self.installed(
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

    /// Takes the hosts from the certificates and not from the plan, because the operator may have replaced one.
    fn browser(&mut self) -> Result<(), Failure> {
        let mut hosts = Vec::new();
        for node in &self.plan.nodes {
            hosts.extend(self.hosts_in(&format!("{}/node.pem", node.name))?);
        }
        let certificate = self.authority.for_browsers(&hosts, self.folder.read_text(BROWSER)?)?;
        self.folder.replace(BROWSER, &certificate)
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

    /// Writes the settings of a machine, and the list `defaults`. By that list, `install` sees whether it would put a
    /// generated file over an edited one.
    fn installed(&mut self, subfolder: &str, files: &[(&str, &str)]) -> Result<(), Failure> {
        self.files(subfolder, files)?;
        let mut lines = BTreeSet::new();
        for (file, _) in files {
            let versions = self.folder.versions(&format!("{subfolder}/{file}"));
            lines.extend(versions.iter().map(|digest| format!("{file} {digest}\n")));
        }
        self.folder.replace(&format!("{subfolder}/defaults"), &String::from_iter(lines))
    }

    /// Makes a certificate that is missing. Renews one that exists with `--renew`, or if its hosts have changed.
    fn certificate(&mut self, file: &str, subject: Subject<'_>) -> Result<(), Failure> {
        let old = self.folder.read_text(file)?;
        if let Some(old) = &old {
            let (found, wanted) = (self.hosts_in(file)?, BTreeSet::from_iter(subject.hosts(&self.authority.cluster)));
            let is_ours = self.folder.is_generated(file, old);
            if !self.args.renew && (found == wanted || !is_ours) {
                let lacking = Vec::from_iter(
                    self.plan
                        .aliases
                        .iter()
                        .filter(|alias| wanted.contains(*alias) && !found.contains(*alias))
                        .map(String::as_str),
                );
                if !lacking.is_empty() {
                    self.warnings.push(format!(
                        "{file} was made by hand, and lacks {}: make it again with that --host, or delete it",
                        lacking.join(", ")
                    ));
                }
                self.folder.note_conflict(file);
                return Ok(());
            }
        }
        let signed = self.authority.sign(subject, old.as_deref().map(str::as_bytes), self.args.days)?;
        self.folder.generate(file, &signed.text)
    }

    /// The DNS names and IP addresses in the file of a certificate.
    fn hosts_in(&self, file: &str) -> Result<BTreeSet<String>, Failure> {
        let read = || {
            let certificates = Files::read(&self.folder.path(file))?.certificates()?;
            Certificate::hosts(certificates.chain().first().ok_or("there is only the certificate of a CA")?)
        };
        let unusable = |why| Failure::failed(format!("{why}. To get a new key and certificate, delete {file}"));
        read().map(BTreeSet::from_iter).map_err(unusable)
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
