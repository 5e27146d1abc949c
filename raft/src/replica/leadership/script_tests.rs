//! Runs the test scripts in `scripts/`.
//!
//! A line that begins with `>` is an event for the replicas that it names. The indented lines after
//! it are the actions that their state machines return and, in brackets, the resulting state.
//! `UPDATE_SCRIPTS=1` regenerates the indented lines.
//!
//! Replicas are named by their broker id. Times are in milliseconds since the start of the script.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;

use super::{Action, Event, GroupView, Record};
use crate::types::{Leadership, ReplicaId};

fn replica(name: &str) -> ReplicaId {
    let broker = name.parse().expect("a broker's number");
    ReplicaId {
        broker,
        directory: 0,
    }
}

fn replicas(names: &[&str]) -> Vec<ReplicaId> {
    names.iter().map(|name| replica(name)).collect()
}

fn leadership(leader: &str, term: &str) -> Leadership {
    Leadership {
        term: term.parse().expect("a term"),
        leader: replica(leader),
    }
}

/// The replicas of one group, each with its leadership state machine and its view.
struct Script {
    began: Instant,
    now: Instant,
    replicas: BTreeMap<u32, (Record, GroupView)>,
}

impl Script {
    fn run(text: &str) -> String {
        let began = Instant::now();
        let mut script = Script {
            began,
            now: began,
            replicas: BTreeMap::new(),
        };
        let mut output = String::new();
        for line in text.lines().filter(|line| !line.starts_with("    ")) {
            writeln!(output, "{line}").expect("memory");
            if let Some(command) = line.strip_prefix("> ") {
                script.command(command, &mut output);
            }
        }
        output
    }

    fn command(&mut self, line: &str, output: &mut String) {
        let Some((who, what)) = line.split_once(": ") else {
            let ms = line.strip_prefix("after ").expect("a time or a replica");
            self.now += Duration::from_millis(ms.parse().expect("milliseconds"));
            return;
        };
        let words: Vec<&str> = what.split(' ').collect();
        for name in who.split(' ') {
            let itself = replica(name);
            if let ["opens", placement @ ..] = &words[..] {
                let (placement, stored) = match placement {
                    [placement @ .., "recalls", leader, "in", term] => {
                        (placement, Some(leadership(leader, term)))
                    }
                    placement => (placement, None),
                };
                let mut view = GroupView {
                    alive: replicas(placement),
                    ..GroupView::default()
                };
                view.raft.voters = replicas(placement);
                view.raft.term = stored.map_or(0, |known| known.term);
                let leader = stored.map(|known| known.leader);
                view.raft.leader = leader.filter(|leader| *leader != itself);
                let record = Record::new(itself, replicas(placement), 0, stored);
                self.replicas.insert(itself.broker, (record, view));
            }
            let (record, view) = self.replicas.get_mut(&itself.broker).expect("opened");
            if let Some(event) = apply(&words, itself, view, self.now) {
                let actions = record.step(event, view, self.now);
                for action in actions {
                    let action = describe(action, self.began);
                    writeln!(output, "    {name}: {action}").expect("memory");
                }
                writeln!(output, "    {name} [{}]", state_of(record)).expect("memory");
            }
        }
    }
}

/// Changes the view of a replica. Returns the event for its leadership state machine, if any.
fn apply(words: &[&str], itself: ReplicaId, view: &mut GroupView, now: Instant) -> Option<Event> {
    Some(match words {
        ["opens", .., "in", _] => Event::Opened {
            is_new: false,
            is_only_voter: false,
        },
        ["opens", placement @ ..] => Event::Opened {
            is_new: true,
            is_only_voter: placement.len() == 1,
        },
        ["follows", "nobody", "in", term] => {
            view.raft.term = term.parse().expect("a term");
            (view.raft.leader, view.raft.leads) = (None, false);
            Event::Changed
        }
        ["follows" | "leads", leader, "in", term] => {
            let known = leadership(leader, term);
            view.raft.term = known.term;
            view.raft.leader = Some(known.leader);
            view.raft.leads = known.leader == itself;
            Event::Changed
        }
        ["applies", "an", "entry", "of", term] => {
            view.applied_term = term.parse().expect("a term");
            Event::Changed
        }
        ["an", "append", "arrives"] => {
            view.appended = Some(now);
            return None;
        }
        ["stores", "a", "vote"] => {
            view.voted = Some(now);
            return None;
        }
        ["has", "a", "patience", "of", ms] => {
            view.step_timeout = Duration::from_millis(ms.parse().expect("milliseconds"));
            return None;
        }
        ["finds", "the", "disk", "of", stalled, "stalled"] => {
            view.unfit.push(replica(stalled));
            Event::LeaderStalled
        }
        ["is", "deposed"] => {
            (view.raft.leader, view.raft.leads, view.is_deposed) = (None, false, true);
            Event::Changed
        }
        ["hears", "that", leader, "leads", term] => {
            view.announced = Some(leadership(leader, term));
            return None;
        }
        ["a", "quorum", "was", "asked"] => Event::QuorumChecked,
        ["is", "placed", "on", placement @ ..] => Event::Placed(replicas(placement)),
        [what @ ("loses" | "sees"), broker, rest @ ..] => {
            let gone = replica(broker);
            let restarted = *what == "sees";
            view.alive.retain(|other| restarted || *other != gone);
            view.announced = view.announced.filter(|announced| announced.leader != gone);
            Event::NodeDown {
                broker: gone.broker,
                restarted,
                orphans: match rest {
                    ["after", orphans, "groups"] => orphans.parse().expect("a number"),
                    _ => 0,
                },
            }
        }
        ["meets", peer] => {
            view.alive.push(replica(peer));
            Event::PeerUp
        }
        ["checks", rest @ ..] => Event::CheckDue {
            is_campaigning: !rest.is_empty(),
            jitter: Duration::ZERO,
        },
        ["hears", "of", "a", "candidate", "in", term] => Event::Candidacy {
            term: term.parse().expect("a term"),
        },
        ["is", "asked", "for", "a", "pre-vote", "by", candidate] => {
            Event::PreVote(replica(candidate))
        }
        ["finds", candidate, log @ ("equal" | "ahead"), rest @ ..] => Event::PreVoteQualified {
            candidate: replica(candidate),
            is_ahead: *log == "ahead",
            is_campaigning: !rest.is_empty(),
        },
        ["grants", "its", "vote"] => Event::VoteGranted,
        ["refuses", "its", "vote"] => Event::CandidateLacksEntries,
        ["a", "write"] => Event::Write,
        ["finds", other, "fit"] => Event::CaughtUp(replica(other)),
        ["hands", "over", "to", successor] => Event::Transfer(replica(successor)),
        ["waits", "in", "vain"] => Event::TransferTimedOut(None),
        ["waits", "in", "vain,", "next", successor] => {
            Event::TransferTimedOut(Some(replica(successor)))
        }
        _ => panic!("unknown event: {words:?}"),
    })
}

fn state_of(record: &Record) -> String {
    let mut known = match record.published {
        Some(known) => format!("{} leads term {}", known.leader.broker, known.term),
        None => "no leader".to_owned(),
    };
    let flags = [
        (record.suspect, "suspect"),
        (record.without_quorum.is_some(), "without quorum"),
        (record.transfer_term.is_some(), "handing over"),
    ];
    for (_, flag) in flags.iter().filter(|(is_set, _)| *is_set) {
        write!(known, ", {flag}").expect("memory");
    }
    if record.campaigns > 0 {
        write!(known, ", campaigns {}", record.campaigns).expect("memory");
    }
    known
}

fn describe(action: Action, began: Instant) -> String {
    let at = |at: Instant| at.duration_since(began).as_millis();
    let who = |known: Leadership| format!("{} leads term {}", known.leader.broker, known.term);
    match action {
        Action::Publish(None) => "publish that nobody leads".to_owned(),
        Action::Publish(Some(known)) => format!("publish that {}", who(known)),
        Action::Announce(term) => format!("announce to all nodes that it leads term {term}"),
        Action::CheckAt(then) => format!("check for a leader at {}", at(then)),
        Action::CheckSoon => "check for a leader now, unless a check is scheduled".to_owned(),
        Action::CheckNotBefore(then) => format!("check for a leader not before {}", at(then)),
        Action::EndElection => "end its election".to_owned(),
        Action::Campaign { refusals_max: None } => "campaign, alone".to_owned(),
        Action::Campaign {
            refusals_max: Some(refusals),
        } => format!("campaign, lost after {refusals} refusals"),
        Action::EndCommitWaits => "end all waits for a commit".to_owned(),
        Action::CheckQuorum => "ask a quorum whether it still leads".to_owned(),
        Action::RefuseWrite => "refuse the write".to_owned(),
        Action::DenyPreVote(live) => format!("deny the pre-vote: {}", who(live)),
        Action::AwaitLease => "deny the pre-vote: the lease has not expired".to_owned(),
        Action::DenyRival => "deny the pre-vote: its own campaign takes precedence".to_owned(),
        Action::Withdraw => "withdraw its campaign".to_owned(),
        Action::TransferToPreferred(successor) => format!("hand back to {}", successor.broker),
        Action::TransferTo(successor) => format!("ask {} to take over", successor.broker),
        Action::AwaitSuccessor => "wait for somebody to take over".to_owned(),
    }
}

#[test]
fn every_script_produces_its_recorded_output() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/replica/leadership/scripts");
    let update = std::env::var_os("UPDATE_SCRIPTS").is_some();
    let mut count = 0;
    for file in fs::read_dir(folder).expect("scripts") {
        let path = file.expect("a script").path();
        let written = fs::read_to_string(&path).expect("text");
        let outcome = Script::run(&written);
        if update {
            fs::write(&path, outcome).expect("written");
        } else {
            let mut lines = (1..).zip(written.lines().zip(outcome.lines()));
            let differs = lines.find(|(_, (written, is))| written != is);
            assert!(written == outcome, "{}: {differs:#?}", path.display());
        }
        count += 1;
    }
    assert!(count > 0, "no scripts");
}
