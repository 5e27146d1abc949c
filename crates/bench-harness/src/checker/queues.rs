//! Reports the findings of [`drave_queue_checker`] for job queues.

use drave_queue_checker::Rule;

use super::Checker;
use super::kinds::FindingKind;

impl Checker<'_> {
    pub(super) fn check_queues(&mut self) {
        for queue in &self.history.queues {
            for (rule, sample) in queue.violations() {
                let kind = match rule {
                    Rule::Backoff => FindingKind::RetriedEarly,
                    Rule::KeyOrder => FindingKind::KeyOutOfOrder,
                    Rule::DeliveryTime => FindingKind::DeliveredEarly,
                };
                self.findings.violation(kind, || sample);
            }
            if self.history.shares.had_time {
                for sample in queue.unsettled() {
                    self.findings
                        .violation(FindingKind::NeverSettled, || sample);
                }
            }
        }
    }
}
