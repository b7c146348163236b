//! The Trine clusters of a comparison: one that runs already, and those that `--trine`, `--baseline` and `--tls` start.

use std::path::{Path, PathBuf};

use trine_protocol::tls::Tls;

use crate::clock;
use crate::cluster::{Cluster, Setup};
use crate::failure::Failure;

use super::Arguments;
use super::peers::trine::Trine;

/// Distance between the ports of two clusters.
const PORT_STEP: u16 = 10;

/// The clusters, of which those that were started here end when this is dropped.
pub(super) struct Clusters {
    pub(super) ours: Trine,
    pub(super) baseline: Option<Trine>,
    pub(super) secure: Option<Trine>,
    started: Vec<Cluster>,
    directory: PathBuf,
    port_offset: u16,
}

impl Clusters {
    /// Starts what the arguments ask for, in a new directory; nothing unless a row `shares` these clusters.
    pub(super) async fn start(arguments: &Arguments, shares: bool) -> Result<Self, Failure> {
        let mut clusters = Self {
            ours: Trine::new(&arguments.endpoints, None),
            baseline: None,
            secure: None,
            started: Vec::new(),
            directory: arguments.data_dir.join(format!("trine-compare-{:x}", clock::run_number())),
            port_offset: arguments.port_offset,
        };
        if !shares {
            return Ok(clusters);
        }
        if let Some(binary) = &arguments.trine {
            clusters.ours = clusters.add(binary, false).await?;
            if arguments.tls {
                clusters.secure = Some(clusters.add(binary, true).await?);
            }
        }
        if let Some(binary) = &arguments.baseline {
            clusters.baseline = Some(clusters.add(binary, false).await?);
        }
        Ok(clusters)
    }

    /// A directory and ports that no cluster has.
    pub(super) fn next(&self, binary: &Path) -> Setup {
        let data_dir = self.directory.join(self.port_offset.to_string());
        Setup { trine: binary.to_owned(), data_dir, port_offset: self.port_offset, memory_mb: None, secure: false }
    }

    async fn add(&mut self, binary: &Path, secure: bool) -> Result<Trine, Failure> {
        let setup = Setup { secure, ..self.next(binary) };
        self.port_offset += PORT_STEP;
        let cluster = Cluster::start(&setup).await?;
        let tls = setup.certificate().as_deref().map(Tls::read).transpose();
        let trine =
            Trine::new(&cluster.endpoints(), tls.map_err(|text| Failure { name: "cluster", unknown: false, text })?);
        self.started.push(cluster);
        Ok(trine)
    }

    /// Waits until the started clusters have ended.
    pub(super) async fn stop(mut self) -> Result<(), Failure> {
        futures_util::future::try_join_all(self.started.iter_mut().map(Cluster::stop)).await.map(drop)
    }
}

impl Drop for Clusters {
    fn drop(&mut self) {
        self.started.clear();
        // It does not exist if no cluster was started.
        drop(std::fs::remove_dir_all(&self.directory));
    }
}
