//! What the members of a cluster report about [feature levels](strongroom_kit::feature), and which level that allows.

/// The active level, and every member's response to a question asked just now.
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
    /// The operator's name for it.
    pub node_id: String,
    /// The version that it last announced.
    pub version: String,
    /// `None`: it did not respond.
    pub levels: Option<ReportedLevels>,
}

/// A member's own response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReportedLevels {
    /// The lowest level that it supports.
    pub min: u32,
    /// The highest level that it supports.
    pub max: u32,
    /// The level on record in its data directory.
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

    /// Checks that every member supports `level`. One that did not respond might not.
    ///
    /// # Errors
    /// A message for the operator that names each member in the way.
    pub fn check_support(&self, level: u32) -> Result<(), String> {
        let obstacle = |member: &MemberLevels| match member.levels {
            None => Some(format!(
                "{} does not respond (start and unseal it, or remove it with `operator raft remove-peer`)",
                member.node_id
            )),
            Some(ReportedLevels { min, max, .. }) => (!(min..=max).contains(&level))
                .then(|| format!("{} supports levels {min} to {max}", member.node_id)),
        };
        let obstacles: Vec<_> = self.members.iter().filter_map(obstacle).collect();
        if obstacles.is_empty() {
            return Ok(());
        }
        Err(format!(
            "every node must support feature level {level}: {}",
            obstacles.join("; ")
        ))
    }

    /// The members that are not known to have recorded the active level.
    #[must_use]
    pub fn unconfirmed(&self) -> Vec<&str> {
        let members = self.members.iter();
        members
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
    fn an_old_or_silent_member_holds_the_level() {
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
