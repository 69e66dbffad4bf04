//! Why a request to change the ring, or to plan a change, is refused.

use thiserror::Error;

use quorate_core::model::{NODE_NAME_BYTES_MAX, NodeId};
use quorate_env::ComputeError;

/// Why a request about the ring is refused. Each text says what to do.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RingRequestError {
    /// The first epoch is not decided yet.
    #[error("the ring is still being formed: try again in a few seconds")]
    Undecided,
    /// A proxy could not pass the request on.
    #[error("no member has answered this proxy: run the command on a member")]
    Unanswered,
    /// The member to which a proxy has passed it has refused it.
    #[error("{0}")]
    OfMember(String),
    /// A plan needs a stable ring.
    #[error("the ring is changing: try again when it has changed")]
    Changing,
    /// There is nothing to abort.
    #[error("the ring is not changing")]
    NotChanging,
    /// Too few voters can be reached.
    #[error(
        "only {reached} of the {voters} nodes that decide can be reached from here, and {need} are needed: \
         ask a node that reaches more, or start those that are down. If they are lost for good: \
         `quorate ring remove --force`"
    )]
    NoMajority {
        /// How many can be reached.
        reached: usize,
        /// How many there are.
        voters: usize,
        /// How many are a majority.
        need: usize,
    },
    /// The listed voters have lost their votes, and the remaining voters are too few for a majority.
    #[error(
        "the ring cannot change: {} came back with an empty data_dir, and the other nodes that are up are no \
         majority. Run `quorate ring remove --force`, with the names of lost nodes if there are any",
        listed(.0, ", ")
    )]
    VotesLost(Vec<NodeId>),
    /// Most homes of a partition are among these nodes, which are down.
    #[error(
        "most copies of some keys are on nodes that are down: start them. If they are lost for good, give up what \
         only they hold: `quorate ring remove --force {}`",
        listed(.0, " ")
    )]
    HomesDown(Vec<NodeId>),
    /// Requests would have no quorum afterwards.
    #[error(
        "without `{id}` too few nodes would hold data: {rest}, and requests need {need}; add a node first. \
         {END_OF_CLUSTER}"
    )]
    TooFewRemain {
        /// The node that would leave.
        id: NodeId,
        /// How many nodes with data would remain.
        rest: usize,
        /// How many r and w need.
        need: usize,
    },
    /// Requests would have no quorum afterwards, because members are down.
    #[error(
        "without `{id}`, some keys would have too few home nodes that are up, and requests would fail with NOQUORUM. \
         Down or drained: {}. Bring these back first. If they are lost for good, run `quorate ring remove {}`, and \
         add nodes if too few are left",
        listed(.down, ", "),
        listed(.down, " ")
    )]
    LeaveBreaksQuorum {
        /// The node that would leave.
        id: NodeId,
        /// The members that are down, and stay.
        down: Vec<NodeId>,
    },
    /// A plan after which requests would have no quorum.
    #[error(
        "this change would be refused: too few nodes would hold data: {rest}, and requests need {need}; add a node \
         first. {END_OF_CLUSTER}"
    )]
    TooFewPlanned {
        /// How many nodes with data would remain.
        rest: usize,
        /// How many r and w need.
        need: usize,
    },
    /// Requests would have no quorum while this node is drained.
    #[error(
        "without this node, {short} of {partitions} partitions would have fewer than the {need} reachable home nodes \
         that r and w need, and requests would fail with NOQUORUM. {}. To drain it anyway: `quorate drain --force`",
        drain_advice(.away)
    )]
    DrainBreaksQuorum {
        /// How many partitions would have no quorum.
        short: usize,
        /// How many partitions there are.
        partitions: u32,
        /// How many homes r and w need.
        need: usize,
        /// The homes of those partitions that are down or drained already.
        away: Vec<NodeId>,
    },
    /// A plan in which all nodes with data leave.
    #[error("no node with data would remain")]
    NoneRemains,
    /// A plan with more new nodes than this.
    #[error("at most {0} nodes can join in one plan")]
    TooManyJoin(usize),
    /// A plan for a ring with zones does not know the zone of this new node.
    #[error("the ring has zones, and what moves depends on the zone of `{0}`: add --zone ZONE")]
    NoZone(NodeId),
    /// A plan with a weight that no node can have.
    #[error("the weight must be 1 to {0}")]
    InvalidWeight(u32),
    /// A plan with a zone that no node can have.
    #[error("a zone must have at most {NODE_NAME_BYTES_MAX} of the characters a-z A-Z 0-9 . _ -")]
    InvalidZone,
    /// No node can have this name.
    #[error("`{name}`: {why}")]
    InvalidName {
        /// The name.
        name: String,
        /// What is wrong with the name.
        why: String,
    },
    /// No member has this name.
    #[error("there is no node `{0}` in the ring")]
    NoMember(String),
    /// A member cannot join.
    #[error("`{0}` is in the ring already")]
    IsMember(NodeId),
    /// A node cannot join while it is leaving.
    #[error("`{0}` is leaving the ring: wait until it has left, or use `quorate ring abort`")]
    IsLeaving(NodeId),
    /// The member table lacks this member.
    #[error("`{0}` is not known to this node yet")]
    Unknown(NodeId),
    /// A node that is down cannot leave.
    #[error("`{0}` is down: use `quorate ring remove {0}`")]
    IsDown(NodeId),
    /// A node that has announced its stop gets no requests from this one.
    #[error(
        "`{0}` is draining: run `quorate drain --undo` on it and try again, or use `quorate ring remove {0}`, \
         which copies its data from the other nodes"
    )]
    IsDraining(NodeId),
    /// A node that is up is not removed.
    #[error(
        "`{0}` is up: use `quorate ring leave {0}`. If it has just died, try again: that is noticed within seconds"
    )]
    IsUp(NodeId),
    /// A node cannot replace itself.
    #[error("start `{0}` with an empty data directory: it takes its own place again")]
    SameNode(NodeId),
    /// A new node can take only one place.
    #[error(
        "`{0}` is to replace `{1}` already: choose another name, or cancel that with `quorate ring abort`"
    )]
    ReplacesAnother(NodeId, NodeId),
    /// A removal is possible without force.
    #[error("most nodes can be reached, so nothing has to be forced: leave out --force")]
    ForceNotNeeded,
    /// A node that is up is not removed by force.
    #[error("`{0}` is up: only lost nodes can be removed by force")]
    NotLost(NodeId),
    /// A forced removal would change nothing.
    #[error("name the nodes that are lost")]
    NoneNamed,
    /// After a forced removal, these voters would still be down, and the rest too few.
    #[error(
        "too few of the other nodes can be reached: start them, or remove them too: {}",
        listed(.0, ", ")
    )]
    OthersDown(Vec<NodeId>),
    /// The disk has failed.
    #[error("the new ring cannot be stored: see the log of this node")]
    NotStored,
    /// The node is too busy, or is stopping.
    #[error(transparent)]
    Compute(#[from] ComputeError),
}

/// Parses the name of a node in a request.
pub(super) fn parse_name(name: &str) -> Result<NodeId, RingRequestError> {
    name.parse::<NodeId>()
        .map_err(|error| RingRequestError::InvalidName {
            name: name.to_owned(),
            why: error.to_string(),
        })
}

fn drain_advice(away: &[NodeId]) -> String {
    match away {
        [] => "r and w need every home node, so none can be spared".to_owned(),
        _ => format!(
            "Down or drained already: {}. Bring these back first",
            listed(away, ", ")
        ),
    }
}

pub(crate) fn listed(ids: &[NodeId], separator: &str) -> String {
    Vec::from_iter(ids.iter().map(NodeId::as_str)).join(separator)
}

/// The last nodes cannot leave, so an operator who takes a cluster apart needs another way.
const END_OF_CLUSTER: &str =
    "To end the cluster, stop the remaining nodes and delete their data_dir";
