//! The ACL filters of DescribeAcls and DeleteAcls.

use super::{ANY, Acl, Acls, Found, Operation, PatternType, Permission, Resource, ResourceType};

/// The patterns that a [`Filter`]'s name is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatternFilter {
    /// Matches the exact name, in patterns of either type.
    Any,
    /// All patterns that apply to the resource with this name.
    Match,
    /// Matches the exact name, only in patterns of this type.
    Of(PatternType),
}

/// Selects ACLs for DescribeAcls and DeleteAcls.
#[derive(Clone, Debug)]
pub struct Filter {
    /// `None` matches every resource type.
    pub resource_type: Option<ResourceType>,
    /// How `name` is compared with an ACL's resource pattern.
    pub pattern: PatternFilter,
    /// `None` matches every resource name.
    pub name: Option<String>,
    /// Compared literally; `None` matches every principal.
    pub principal: Option<String>,
    /// Compared literally, not as an address range; `None` matches every host.
    pub host: Option<String>,
    /// Compared exactly, without implied operations; `None` matches every operation.
    pub operation: Option<Operation>,
    /// `None` matches both allowing and denying ACLs.
    pub permission: Option<Permission>,
}

impl Filter {
    /// Whether the ACL satisfies every field of the filter.
    pub fn matches(&self, acl: &Acl) -> bool {
        fn is<T: PartialEq>(wanted: &Option<T>, has: &T) -> bool {
            wanted.as_ref().is_none_or(|wanted| wanted == has)
        }
        is(&self.resource_type, &acl.resource_type)
            && self.matches_name(acl)
            && is(&self.principal, &acl.principal)
            && is(&self.host, &acl.host)
            && is(&self.operation, &acl.operation)
            && is(&self.permission, &acl.permission)
    }

    fn matches_name(&self, acl: &Acl) -> bool {
        let Some(name) = &self.name else {
            return match self.pattern {
                PatternFilter::Of(pattern) => acl.pattern == pattern,
                PatternFilter::Any | PatternFilter::Match => true,
            };
        };
        match self.pattern {
            PatternFilter::Any => acl.name == *name,
            PatternFilter::Of(pattern) => acl.pattern == pattern && acl.name == *name,
            PatternFilter::Match => match acl.pattern {
                PatternType::Literal => acl.name == *name || acl.name == ANY,
                PatternType::Prefixed => name.starts_with(&acl.name),
            },
        }
    }
}

impl Acls {
    /// Returns the ACLs that match a filter, in order. Visits all ACLs only if the filter has
    /// neither a resource name nor a principal.
    pub fn matching(&self, filter: &Filter) -> Vec<Acl> {
        let types = ResourceType::ALL.iter().copied();
        let types = types.filter(|of| filter.resource_type.is_none_or(|it| it == *of));
        let named = |name| {
            let types = types.clone();
            types.flat_map(move |of| self.named(of, name, filter.pattern))
        };
        let candidates: Vec<Found<'_>> = match (filter.name.as_deref(), &filter.principal) {
            (Some(name), Some(principal)) => {
                named(name).flat_map(|it| it.acls_of(principal)).collect()
            }
            (Some(name), None) => named(name).flat_map(Resource::acls).collect(),
            (None, Some(principal)) => types
                .flat_map(|of| self.of_principal(principal, of))
                .collect(),
            (None, None) => self.resources().flat_map(Resource::acls).collect(),
        };
        let candidates = candidates.into_iter().map(Found::to_acl);
        let mut found: Vec<Acl> = candidates.filter(|acl| filter.matches(acl)).collect();
        found.sort_unstable();
        // A filter for the name `*` finds the wildcard twice.
        found.dedup();
        found
    }

    /// The resource patterns that a filter with this name can match.
    fn named(&self, of: ResourceType, name: &str, filter: PatternFilter) -> Vec<Resource<'_>> {
        if filter != PatternFilter::Match {
            let patterns = PatternType::ALL.iter();
            return patterns
                .filter_map(|it| self.resource(of, *it, name))
                .collect();
        }
        let matching = self
            .about(of, name)
            .map(|(pattern, name, entries)| Resource {
                resource_type: of,
                pattern,
                name,
                entries,
            });
        matching.collect()
    }
}
