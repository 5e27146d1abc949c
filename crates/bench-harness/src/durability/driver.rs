//! Injects and repairs the faults that local and deployed clusters have in common.

use anyhow::bail;
use rustix::process::Signal;

use super::brokers::Brokers;
use super::deployment::Deployment;
use super::verb::Verb;
use super::waiting::Patience;
use crate::history::System;
use crate::network::Link;

/// The brokers of one scenario.
pub(super) enum Driver<'a> {
    Local(&'a mut Brokers),
    Deployed(&'a Deployment),
}

impl<'a> Driver<'a> {
    pub(super) fn deployment(&self) -> Option<&'a Deployment> {
        match *self {
            Driver::Local(_) => None,
            Driver::Deployed(deployment) => Some(deployment),
        }
    }

    /// The id and the client address of each broker.
    pub(super) fn addresses(&self) -> Vec<(u32, String)> {
        match self {
            Driver::Local(brokers) => {
                Vec::from_iter(brokers.ids().map(|id| (id, brokers.address(id).to_owned())))
            }
            Driver::Deployed(deployment) => deployment.brokers.clone(),
        }
    }

    pub(super) fn system(&self) -> System {
        match self {
            Driver::Local(brokers) => brokers.implementation.system(),
            Driver::Deployed(deployment) => deployment.system,
        }
    }

    /// Whether the fault can be injected into every broker.
    pub(super) fn supports(&self, verb: Verb) -> bool {
        let brokers = match self {
            Driver::Local(brokers) => brokers,
            Driver::Deployed(deployment) => return deployment.refusal(verb).is_none(),
        };
        match verb {
            Verb::Kill | Verb::Stop | Verb::Pause => true,
            Verb::Isolate | Verb::Cut { .. } | Verb::Mute => brokers.network().is_ok(),
            Verb::Reset => !brokers.disks().is_empty(),
        }
    }

    /// The local brokers. Only they give access to files, simulated disks, links and clocks.
    pub(super) fn local(&mut self) -> anyhow::Result<&mut Brokers> {
        match self {
            Driver::Local(brokers) => Ok(brokers),
            Driver::Deployed(_) => bail!("this scenario runs only on local brokers"),
        }
    }

    pub(super) async fn inject(
        &mut self,
        verb: Verb,
        ids: &[u32],
        notes: &mut Vec<String>,
    ) -> anyhow::Result<()> {
        let brokers = match self {
            Driver::Local(brokers) => brokers,
            Driver::Deployed(deployment) => return deployment.inject(verb, ids).await,
        };
        // The fault and its repair would hide an earlier crash.
        brokers.ensure_none_exited()?;
        for &id in ids {
            match verb {
                Verb::Kill | Verb::Reset => brokers.kill(id),
                Verb::Stop => brokers.stop(id).await?,
                Verb::Pause => brokers.signal(id, Signal::STOP)?,
                Verb::Isolate => brokers.network()?.cut(id),
                Verb::Cut { peer } => {
                    brokers.network()?.set(id, peer, Link::CUT);
                    brokers.network()?.set(peer, id, Link::CUT);
                }
                Verb::Mute => {
                    for peer in brokers.ids().filter(|peer| *peer != id) {
                        brokers.network()?.set(id, peer, Link::CUT);
                    }
                }
            }
        }
        // All processes end before the disks lose power, so that nothing is synced in between.
        for id in ids.iter().filter(|_| verb == Verb::Reset) {
            let loss = brokers.disk(*id)?.power_cut()?;
            notes.push(format!(
                "broker {id} lost unsynced data: {} bytes in {} files, and {} directory entries",
                loss.bytes, loss.files, loss.names
            ));
        }
        Ok(())
    }

    pub(super) async fn repair(
        &mut self,
        verb: Verb,
        ids: &[u32],
        patience: Patience<'_>,
    ) -> anyhow::Result<()> {
        let brokers = match self {
            Driver::Local(brokers) => brokers,
            Driver::Deployed(deployment) => return deployment.repair(verb, ids, patience).await,
        };
        for &id in ids {
            if verb == Verb::Reset {
                brokers.disk(id)?.power_on()?;
            }
            match verb {
                Verb::Kill | Verb::Stop | Verb::Reset => brokers.start_process(id)?,
                Verb::Pause => brokers.signal(id, Signal::CONT)?,
                Verb::Isolate | Verb::Cut { .. } | Verb::Mute => brokers.network()?.heal(id),
            }
        }
        Ok(())
    }
}
