//! What the members of a cluster report about [feature levels](strongroom_kit::feature), and which
//! level that allows.

/// The active feature level, and the levels that each member has just reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeatureLevels {
    /// The level that the cluster runs at.
    pub active: u32,
    /// Voters and learners.
    pub members: Vec<MemberLevels>,
}

/// One member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberLevels {
    /// The `node_id` of the member.
    pub node_id: String,
    /// The software version that the member last reported.
    pub version: String,
    /// The levels that the member reported, or `None` if it did not respond.
    pub levels: Option<ReportedLevels>,
}

/// The feature levels that a member reports about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReportedLevels {
    /// The lowest level that it supports.
    pub min: u32,
    /// The highest level that it supports.
    pub max: u32,
    /// The active level as the member has recorded it in its data directory (`node.json`).
    pub recorded: u32,
}

impl FeatureLevels {
    /// The highest level that every member is known to support.
    #[must_use]
    pub fn highest_supported(&self) -> u32 {
        let highest =
            |member: &MemberLevels| member.levels.map_or(self.active, |levels| levels.max);
        let lowest = self.members.iter().map(highest).min();
        lowest.unwrap_or(self.active).max(self.active)
    }

    /// Checks that every member supports `level`. A member that did not respond fails the check.
    ///
    /// # Errors
    /// A message for the operator that names each member that fails the check.
    pub fn check_support(&self, level: u32) -> Result<(), String> {
        let describe_blocker = |member: &MemberLevels| match member.levels {
            None => Some(format!(
                "{} does not respond (start and unseal it, or remove it with \
                 `operator raft remove-peer`)",
                member.node_id
            )),
            Some(ReportedLevels { min, max, .. }) if (min..=max).contains(&level) => None,
            Some(ReportedLevels { min, max, .. }) => {
                Some(format!("{} supports levels {min} to {max}", member.node_id))
            }
        };
        let blockers: Vec<_> = self.members.iter().filter_map(describe_blocker).collect();
        if blockers.is_empty() {
            return Ok(());
        }
        Err(format!(
            "every node must support feature level {level}: {}",
            blockers.join("; ")
        ))
    }

    /// The members that are not known to have recorded the active level.
    #[must_use]
    pub fn unconfirmed(&self) -> Vec<&str> {
        self.members
            .iter()
            .filter(|member| {
                member
                    .levels
                    .is_none_or(|levels| levels.recorded < self.active)
            })
            .map(|member| member.node_id.as_str())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(active: u32, members: &[Option<(u32, u32)>]) -> FeatureLevels {
        let members = members.iter().zip(1..).map(|(levels, n)| MemberLevels {
            node_id: format!("n{n}"),
            version: String::new(),
            levels: levels.map(|(max, recorded)| ReportedLevels {
                min: 1,
                max,
                recorded,
            }),
        });
        FeatureLevels {
            active,
            members: members.collect(),
        }
    }

    #[test]
    fn an_old_or_unresponsive_member_prevents_raising_the_level() {
        let upgraded = cluster(1, &[Some((3, 1)), Some((2, 1))]);
        assert_eq!(
            (upgraded.highest_supported(), upgraded.check_support(2)),
            (2, Ok(()))
        );
        assert!(upgraded.check_support(3).is_err());
        let mixed = cluster(1, &[Some((2, 1)), Some((1, 1)), None]);
        assert_eq!(mixed.highest_supported(), 1);
        let error = mixed.check_support(2).unwrap_err();
        assert!(error.contains("n2 supports levels 1 to 1"), "{error}");
        assert!(error.contains("n3 does not respond") && !error.contains("n1"));
    }

    #[test]
    fn a_member_confirms_by_recording_the_level() {
        let raised = cluster(2, &[Some((2, 2)), Some((2, 1)), None]);
        assert_eq!(raised.unconfirmed(), ["n2", "n3"]);
    }
}
