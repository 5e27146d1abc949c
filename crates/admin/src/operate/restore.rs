//! The steps of `drave remote restore`, which the CLI and the simulation both run.
//!
//! The cluster counts and completes a restore without the client, so the command can be interrupted
//! and repeated.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use drave_api::Question;
use drave_api::remote::Action;
use drave_api::restore::{
    Choice, DescribeRestore, Discarded, ListBackup, Options, PartitionProgress, Preview,
    PreviewRestore, Progress, Request, Step,
};
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Delay before a gap is reported, so that the brokers can notice a repaired object.
const GAPS_WAIT: Duration = Duration::from_secs(2);

/// The command's connection to the cluster and to the operator.
pub trait Terminal {
    /// Sends a query, and retries transient failures.
    fn query<Q: Question + Clone>(
        &mut self,
        question: Q,
    ) -> impl Future<Output = Result<Q::Answer>>;
    /// Sends an action, and retries transient failures.
    fn act(&mut self, action: Action) -> impl Future<Output = Result<()>>;
    /// Shows an event. An error ends the command.
    fn show(&mut self, event: Event<'_>) -> Result<()>;
}

/// What the command shows while it runs.
pub enum Event<'a> {
    /// The preview needs more time.
    Counting,
    /// The restore is about to be requested. Only an empty cluster has a preview.
    Beginning(Option<&'a Discarded>),
    /// The cluster has accepted the request.
    Begun,
    /// The current state.
    Progress(&'a Progress),
}

/// The arguments of the command.
#[derive(Clone, Debug)]
pub struct Command {
    /// What to restore.
    pub request: Request,
    /// The accepted losses.
    pub options: Options,
    /// The other choices. The command sets the catalog.
    pub choice: Choice,
    /// The time for which a problem may block all progress.
    pub timeout: Duration,
}

/// A restore that has ended.
#[derive(Debug)]
pub struct Report {
    /// The final state; `None` if the restore was cancelled, or if the command has only adopted the
    /// bucket of a restore whose report is replaced.
    pub progress: Option<Progress>,
    /// Whether the restore had finished before the command began.
    pub was_finished: bool,
    /// Why the command has not achieved what was requested.
    pub refusal: Option<String>,
}

impl Command {
    /// Begins the restore unless it has begun, and waits for its end.
    pub async fn run(&self, terminal: &mut impl Terminal) -> Result<Report> {
        let request = &self.request;
        let before = terminal.query(DescribeRestore).await?;
        let finished = before.filter(|it| it.step == Step::Done).map(|it| it.id);
        self.begin(terminal).await?;
        let progress = self.follow(terminal).await?;
        let mut report = Report {
            progress: None,
            was_finished: finished == Some(progress.id),
            refusal: None,
        };
        if progress.request.topic != request.topic || progress.request.new_name != request.new_name
        {
            ensure!(
                request.adopt && progress.has_adopted,
                "a later restore has replaced the report of this one"
            );
            return Ok(report);
        }
        let reason = progress
            .problem
            .as_deref()
            .unwrap_or("the restore was cancelled");
        if progress.step == Step::Cancelled {
            report.refusal = Some(reason.to_owned());
            return Ok(report);
        }
        if request.adopt && !progress.owns_source {
            report.refusal = Some(format!(
                "the topics are restored, but the bucket is not adopted: {reason}"
            ));
        } else if report.was_finished && self.copies_newest() {
            let from = request.from.clone();
            let newest = terminal.query(ListBackup { from }).await?;
            let refusal = "nothing was restored: an earlier command has restored an older backup; \
                           to restore the newest one, delete the restored topics or use a new cluster";
            // The backup of a deleted topic no longer changes.
            let is_live = |name: &String| {
                let mut live = newest.topics.iter().filter(|it| it.deleted_at_ms.is_none());
                live.any(|it| it.name == *name && request.topic_id.iter().all(|id| *id == it.id))
            };
            let is_outdated =
                newest.catalog != progress.catalog && request.topic.as_ref().is_none_or(is_live);
            report.refusal = is_outdated.then(|| refusal.to_owned());
        }
        report.progress = Some(progress);
        Ok(report)
    }

    /// Whether the command requests a copy of the newest backup, which an earlier copy may not be.
    fn copies_newest(&self) -> bool {
        let it = &self.request;
        (it.from.is_some() || it.new_name.is_some())
            && !(it.adopt || it.until_ms.is_some() || self.choice.before_adoption)
    }

    async fn begin(&self, terminal: &mut impl Terminal) -> Result<()> {
        let preview = match self.request.topic {
            Some(_) => None,
            None => self.preview(terminal).await?,
        };
        terminal.show(Event::Beginning(preview.as_ref()))?;
        let choice = Choice {
            catalog: preview.and_then(|it| it.catalog),
            ..self.choice
        };
        let action = Action::Restore {
            request: self.request.clone(),
            options: self.options,
            choice,
        };
        terminal.act(action).await?;
        terminal.show(Event::Begun)
    }

    async fn preview(&self, terminal: &mut impl Terminal) -> Result<Option<Discarded>> {
        let query = PreviewRestore {
            from: self.request.from.clone(),
            before_adoption: self.choice.before_adoption,
        };
        loop {
            match terminal.query(query.clone()).await? {
                Preview::Ready(discarded) => return Ok(Some(*discarded)),
                Preview::NoChoice => return Ok(None),
                Preview::Reading => terminal.show(Event::Counting)?,
            }
        }
    }

    /// Waits until the restore ends. Fails if a problem blocks all progress for the whole timeout.
    async fn follow(&self, terminal: &mut impl Terminal) -> Result<Progress> {
        let (mut furthest, mut since) = ((Step::Waiting, 0), Instant::now());
        loop {
            let progress = terminal.query(DescribeRestore).await?;
            let progress = progress.context("the cluster has no restore")?;
            terminal.show(Event::Progress(&progress))?;
            let logs = progress.partitions.iter().flat_map(|it| &it.restored);
            let reached: i128 = logs.map(|it| i128::from(it.end_offset) + 1).sum();
            let problem = progress
                .problem
                .clone()
                .filter(|_| progress.step.is_active());
            let problem = problem.or_else(|| progress.partitions.iter().find_map(problem_of));
            if problem.is_none() || (progress.step, reached) > furthest {
                (furthest, since) = ((progress.step, reached), Instant::now());
            }
            let is_stalled = since.elapsed() >= self.timeout;
            if !progress.step.is_active() && (problem.is_none() || is_stalled) {
                return Ok(progress);
            }
            if (is_stalled || (is_blocked(&progress) && since.elapsed() >= GAPS_WAIT))
                && !progress.options.skip_missing
                && let Some(gaps) = list_gaps(&progress)
            {
                bail!(
                    "the backup lacks these records:{gaps}\nRepair the objects, or repeat the command with --skip-missing."
                );
            }
            if let Some(problem) = problem.filter(|_| is_stalled) {
                bail!("the restore is stalled: {problem}");
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Whether every partition is fully copied or blocked by a gap. Always `false` for a point-in-time
/// restore, which the controller cancels in that state.
fn is_blocked(progress: &Progress) -> bool {
    let is_copied = |it: &PartitionProgress| it.restored.as_ref().is_some_and(|it| it.is_copied);
    progress.request.until_ms.is_none()
        && progress
            .partitions
            .iter()
            .all(|it| is_copied(it) || !it.gaps.is_empty())
}

/// Lists the gaps, if any, one per line.
pub fn list_gaps(progress: &Progress) -> Option<String> {
    let lines = progress.partitions.iter().flat_map(|it| {
        (it.gaps.iter()).map(|gap| format!("\n  {}-{}: {gap}.", it.topic, it.partition))
    });
    Some(lines.collect::<String>()).filter(|it| !it.is_empty())
}

fn problem_of(it: &PartitionProgress) -> Option<String> {
    let problem = match &it.restored {
        Some(restored) => restored.problem.as_deref()?,
        None => "no leader responds",
    };
    Some(format!("{}-{}: {problem}", it.topic, it.partition))
}
