//! The ACL filters of DescribeAcls and DeleteAcls.

use super::{ANY, Acl, Operation, PatternType, Permission, ResourceType};

/// What the name in a [`Filter`] is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatternFilter {
    /// Names as they are, in patterns of either type.
    Any,
    /// All patterns that are about the resource of this name.
    Match,
    Of(PatternType),
}

/// `None` stands for all.
#[derive(Clone, Debug)]
pub struct Filter {
    pub resource_type: Option<ResourceType>,
    pub pattern: PatternFilter,
    pub name: Option<String>,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: Option<Operation>,
    pub permission: Option<Permission>,
}

impl Filter {
    pub fn matches(&self, acl: &Acl) -> bool {
        fn is<T: PartialEq>(asked: &Option<T>, has: &T) -> bool {
            asked.as_ref().is_none_or(|asked| asked == has)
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
