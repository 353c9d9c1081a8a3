//! The kinds of fault in a random run.

use crate::values::rng::Rng;

/// A fault in a random run, or the end of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Crash,
    Restart,
    Pause,
    Suspend,
    Resume,
    Isolate,
    Split,
    Shatter,
    CutOneWay,
    CutLink,
    MendLink,
    Heal,
    Loss,
    Delay,
    Duplication,
    Replay,
    Damage,
    Leave,
    Drain,
    Rejoin,
    Clock,
    Starve,
    Feed,
    Lie,
    Unmask,
    Work,
    Peace,
    LateNetwork,
    Deployment,
    WrongClockAtStart,
    OtherTimeouts,
    PauseSome,
    PauseAll,
    SlowNames,
    LongRoundTrips,
    RestartWithMembers,
    KeptId,
    DuplicateId,
    DenyOne,
    Ban,
    WrongList,
    RepairList,
    PolicyAlone,
}

/// The changes of merge policies, which some runs have in addition.
pub(super) const POLICIES: &[Fault] = {
    use Fault::*;
    &[
        DenyOne,
        DenyOne,
        DenyOne,
        Ban,
        Ban,
        WrongList,
        RepairList,
        RepairList,
        RepairList,
        PolicyAlone,
    ]
};

/// All other kinds. Frequent ones are listed more than once.
pub(super) const ALL: &[Fault] = {
    use Fault::*;
    &[
        Crash,
        Crash,
        Restart,
        Restart,
        Pause,
        Suspend,
        Resume,
        Resume,
        Isolate,
        Split,
        Shatter,
        CutOneWay,
        CutLink,
        CutLink,
        CutLink,
        CutLink,
        MendLink,
        MendLink,
        MendLink,
        Heal,
        Heal,
        Loss,
        Delay,
        Duplication,
        Replay,
        Damage,
        Leave,
        Drain,
        Rejoin,
        Rejoin,
        Clock,
        Starve,
        Feed,
        Lie,
        Lie,
        Unmask,
        Unmask,
        Unmask,
        Work,
        Peace,
        LateNetwork,
        Deployment,
        WrongClockAtStart,
        OtherTimeouts,
        PauseSome,
        PauseAll,
        SlowNames,
        LongRoundTrips,
        RestartWithMembers,
        KeptId,
        DuplicateId,
    ]
};

/// The probability that a run leaves out a kind of fault.
const MISSING: f64 = 0.4;

/// A random choice of faults, and everything that ends faults.
pub(super) fn some(rng: &mut Rng) -> Vec<Fault> {
    let mut missing: Vec<Fault> = Vec::new();
    let mut faults: Vec<Fault> = Vec::new();
    for &fault in ALL {
        let decided = faults.contains(&fault) || missing.contains(&fault);
        if !fault.mends() && (!decided && rng.chance(MISSING) || missing.contains(&fault)) {
            missing.push(fault);
        } else {
            faults.push(fault);
        }
    }
    faults
}

impl Fault {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Restart => "restart",
            Self::Pause => "pause",
            Self::Suspend => "suspend",
            Self::Resume => "resume",
            Self::Isolate => "isolate",
            Self::Split => "split in two",
            Self::Shatter => "split in more",
            Self::CutOneWay => "cut one way",
            Self::CutLink => "cut a link",
            Self::MendLink => "mend a link",
            Self::Heal => "heal",
            Self::Loss => "loss",
            Self::Delay => "delay",
            Self::Duplication => "duplication",
            Self::Replay => "replay",
            Self::Damage => "damage",
            Self::Leave => "leave",
            Self::Drain => "drain",
            Self::Rejoin => "rejoin",
            Self::Clock => "set a clock",
            Self::Starve => "starve",
            Self::Feed => "feed",
            Self::Lie => "lie",
            Self::Unmask => "unmask",
            Self::Work => "work",
            Self::Peace => "peace",
            Self::LateNetwork => "resume with a late network",
            Self::Deployment => "deployment",
            Self::WrongClockAtStart => "start with a wrong clock",
            Self::OtherTimeouts => "start with other timeouts",
            Self::PauseSome => "pause some for long",
            Self::PauseAll => "pause all for long",
            Self::SlowNames => "slow names",
            Self::LongRoundTrips => "long round trips",
            Self::RestartWithMembers => "restart with former members",
            Self::KeptId => "restart with the same id",
            Self::DuplicateId => "start with the id of another node",
            Self::DenyOne => "one policy denies a node",
            Self::Ban => "all policies deny a node",
            Self::WrongList => "one policy denies all nodes",
            Self::RepairList => "repair a policy",
            Self::PolicyAlone => "change policies in a healthy mesh",
        }
    }

    fn mends(self) -> bool {
        matches!(
            self,
            Self::Restart
                | Self::Resume
                | Self::MendLink
                | Self::Heal
                | Self::Rejoin
                | Self::Feed
                | Self::Unmask
                | Self::Peace
        )
    }
}
