//! JoinGroup: handles new members, known members and rejoining static members.

use kafka_protocol::ResponseError;

use super::{
    ClassicGroup, Join, JoinRefused, Joined, Member, NEW_MEMBER_JOIN_MS, OnStored, Phase, millis,
    subscription,
};
use crate::command::MemberRecord;
use crate::live_group::{Millis, Token};
use crate::membership::Membership;
use crate::rebalances::{Cause, Reason};

impl ClassicGroup {
    /// Handles JoinGroup. The response is emitted as an effect, now or when the rebalance
    /// completes.
    pub(crate) fn join(&mut self, join: Join, token: Token, now: Millis) {
        let member_id = join.identity.member_id.clone();
        if let Err(refused) = self.try_join(join, token, now) {
            let member_id = refused.member_id.unwrap_or(member_id);
            self.refuse_join(token, refused.error, &member_id);
        }
        self.complete_join_when_ready(now);
    }

    fn try_join(&mut self, join: Join, token: Token, now: Millis) -> Result<(), Refused> {
        self.check_protocols(&join)?;
        self.check_limits(&join)?;
        self.evict_if_surplus(&join, now)?;
        if join.identity.member_id.is_empty() {
            self.join_unknown(join, token, now)
        } else {
            self.join_known(join, token, now)
        }
    }

    fn join_unknown(&mut self, join: Join, token: Token, now: Millis) -> Result<(), Refused> {
        if let Some(instance) = &join.identity.instance_id {
            if let Some(old) = self.instances.get(instance).cloned() {
                self.replace_static_member(&old, join, token, now);
                return Ok(());
            }
        } else if join.supports_member_id_required {
            let deadline = now + millis(join.session_timeout_ms);
            self.pending.insert(join.fresh_id.clone(), deadline);
            return Err(Refused {
                error: ResponseError::MemberIdRequired,
                member_id: Some(join.fresh_id),
            });
        }
        let id = join.fresh_id.clone();
        self.add_member(id, join, token, now);
        Ok(())
    }

    fn join_known(&mut self, join: Join, token: Token, now: Millis) -> Result<(), Refused> {
        let id = join.identity.member_id.clone();
        if join.identity.instance_id.is_none() && self.pending.remove(&id).is_some() {
            self.add_member(id, join, token, now);
            return Ok(());
        }
        self.check_member(&join.identity)?;
        let member = &self.members[&id];
        let unchanged = member.record().protocols == join.protocols;
        let leads = self.leader.as_deref() == Some(&id);
        let rebalance = match self.phase {
            Phase::Empty => return Err(ResponseError::UnknownMemberId.into()),
            Phase::Preparing { .. } => true,
            // The member retries its join, because it did not get the response.
            Phase::Completing { .. } => !unchanged,
            // The leader rejoins to compute new assignments.
            Phase::Stable => leads || !unchanged,
        };
        if rebalance {
            let cause = cause(self.rejoin_reason(&id, &join), &id, &join);
            self.update_member(&id, join, Some(token), now);
            self.prepare_rebalance(cause, now);
        } else {
            self.extend_session(&id, now);
            let joined = self.joined(&id);
            self.respond_to_join(token, Ok(joined));
        }
        Ok(())
    }

    /// A consumer's metadata also lists its partitions, so only the topics are compared.
    fn rejoin_reason(&self, id: &str, join: &Join) -> Reason {
        let (before, after) = (
            self.members[id].record().protocols.first(),
            join.protocols.first(),
        );
        if self.protocol_type == "consumer"
            && before != after
            && subscription::topics(before) != subscription::topics(after)
        {
            Reason::SubscriptionChanged
        } else {
            Reason::MemberRejoined
        }
    }

    /// Shrinks a group to a lowered `group.max.size`: the members that rejoin last are evicted.
    fn evict_if_surplus(&mut self, join: &Join, now: Millis) -> Result<(), Refused> {
        let members_max = self.limits.members_max;
        let joined = self.members.values().filter(|it| it.join_waiter.is_some());
        if self.members.len() > members_max
            && let Ok(id) = self.find_leaving(&join.identity)
            && self.members[&id].join_waiter.is_none()
            && joined.count() >= members_max
        {
            self.evict(&id, Reason::GroupTooLarge, now);
            return Err(Refused {
                error: ResponseError::GroupMaxSizeReached,
                member_id: Some(String::new()),
            });
        }
        Ok(())
    }

    fn add_member(&mut self, id: String, join: Join, token: Token, now: Millis) {
        if self.members.is_empty() {
            self.protocol_type = join.protocol_type.clone();
        }
        let instance_id = join.identity.instance_id.clone();
        if let Some(instance) = &instance_id {
            self.instances.insert(instance.clone(), id.clone());
        }
        let record = MemberRecord {
            id: id.clone(),
            instance_id,
            ..MemberRecord::default()
        };
        let cause = cause(Reason::MemberJoined, &id, &join);
        self.members.insert(Member::new(record, now));
        self.update_member(&id, join, Some(token), now);
        if let Some(member) = self.members.get_mut(&id) {
            member.deadline = now + NEW_MEMBER_JOIN_MS;
        }
        self.leader.get_or_insert(id);
        if let Phase::Preparing { grew, .. } = &mut self.phase {
            *grew = true;
        }
        self.prepare_rebalance(cause, now);
    }

    /// Updates a member from its JoinGroup. `waiter` is the request that awaits the rebalance.
    fn update_member(&mut self, id: &str, join: Join, waiter: Option<Token>, now: Millis) {
        let session_timeout_ms = join.session_timeout_ms;
        self.members.change(id, |record| {
            record.client_id = join.client_id;
            record.client_host = join.client_host;
            record.session_timeout_ms = session_timeout_ms;
            record.rebalance_timeout_ms = join.rebalance_timeout_ms;
            record.protocols = join.protocols;
        });
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        if !member.new {
            member.deadline = now + millis(session_timeout_ms);
        }
        let earlier = std::mem::replace(&mut member.join_waiter, waiter);
        if let Some(token) = earlier {
            self.refuse_join(token, ResponseError::RebalanceInProgress, id);
        }
    }

    /// Gives a restarted static member a new id, and fences the old id. No rebalance is needed if
    /// the chosen protocol stays the same.
    fn replace_static_member(&mut self, old: &str, join: Join, token: Token, now: Millis) {
        let Some(member) = self.members.get_mut(old) else {
            return;
        };
        let (join_waiter, sync_waiter) = (member.join_waiter.take(), member.sync_waiter.take());
        let id = join.fresh_id.clone();
        if let Some(waiter) = join_waiter {
            self.refuse_join(waiter, ResponseError::FencedInstanceId, old);
        }
        if let Some(waiter) = sync_waiter {
            self.respond_to_sync(waiter, Err(ResponseError::FencedInstanceId));
        }
        self.members.change(old, |record| record.id = id.clone());
        if let Some(instance) = &join.identity.instance_id {
            self.instances.insert(instance.clone(), id.clone());
        }
        let leads = self.leader.as_deref() == Some(old);
        if leads {
            self.leader = Some(id.clone());
        }
        let cause = cause(self.rejoin_reason(&id, &join), &id, &join);
        let skip_assignment = join.supports_skip_assignment;
        let settled = self.phase == Phase::Stable;
        self.update_member(&id, join, None, now);
        if settled && self.select_protocol() == self.protocol {
            let mut joined = self.joined(&id);
            if leads && skip_assignment {
                joined.skip_assignment = true;
            } else if leads {
                // Before JoinGroup 9, a client that is reported as leader would compute new
                // assignments.
                joined.leader = old.to_string();
                joined.members.clear();
            }
            self.store(None, OnStored::Response(token, joined));
            return;
        }
        if let Some(member) = self.members.get_mut(&id) {
            member.join_waiter = Some(token);
        }
        self.prepare_rebalance(cause, now);
    }

    /// Builds the JoinGroup response for a member of the current generation.
    pub(super) fn joined(&self, id: &str) -> Joined {
        let leader = self.leader.clone().unwrap_or_default();
        let members = if leader == id {
            self.members_for_leader()
        } else {
            Vec::new()
        };
        Joined {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone().unwrap_or_default(),
            leader,
            member_id: id.to_string(),
            skip_assignment: false,
            members,
        }
    }

    pub(super) fn refuse_join(&mut self, token: Token, error: ResponseError, id: &str) {
        let member_id = id.to_owned();
        self.respond_to_join(token, Err(JoinRefused { error, member_id }));
    }

    /// Checks that all members still have a common protocol.
    fn check_protocols(&self, join: &Join) -> Result<(), Refused> {
        let own_id = match &join.identity.instance_id {
            Some(instance) => self.instances.get(instance),
            None => Some(&join.identity.member_id),
        };
        let own_id = own_id.map(String::as_str);
        let is_only = match own_id {
            Some(id) if self.members.contains_key(id) => self.members.len() == 1,
            _ => self.members.is_empty(),
        };
        let usable = !join.protocol_type.is_empty() && !join.protocols.is_empty();
        let fits = is_only || join.protocol_type == self.protocol_type;
        let common = self.members.others_support_any(&join.protocols, own_id);
        if usable && fits && common {
            Ok(())
        } else {
            Err(ResponseError::InconsistentGroupProtocol.into())
        }
    }

    fn check_limits(&self, join: &Join) -> Result<(), Refused> {
        let replaces = join.identity.instance_id.as_ref();
        let known = self.members.contains_key(&join.identity.member_id)
            || self.pending.contains_key(&join.identity.member_id)
            || replaces.is_some_and(|instance| self.instances.contains_key(instance));
        let size = self.members.len() + self.pending.len();
        let pending: usize = self.pending.keys().map(String::len).sum();
        let bytes = self.members.bytes_excluding(&join.identity.member_id) + pending;
        if (!known && size >= self.limits.members_max)
            || bytes + join.bytes() > self.limits.bytes_max
        {
            return Err(ResponseError::GroupMaxSizeReached.into());
        }
        Ok(())
    }
}

fn cause(reason: Reason, id: &str, join: &Join) -> Cause {
    let instance_id = join.identity.instance_id.as_deref();
    Cause::of_member(reason, id, instance_id, &join.client_id, &join.client_host)
        .with_client_reason(join.reason.as_deref())
}

/// Error of a join. `member_id` is set if it differs from the id in the request.
struct Refused {
    error: ResponseError,
    member_id: Option<String>,
}

impl From<ResponseError> for Refused {
    fn from(error: ResponseError) -> Refused {
        Refused {
            error,
            member_id: None,
        }
    }
}
