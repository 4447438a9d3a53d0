//! Copies the engine's counts into the shard's metrics.

use crate::metrics::{Counter, Counters};
use ringbolt_streams::{Problem, Streams};

/// The problems that a node can find in itself, each with its gauge.
pub const PROBLEM_GAUGES: [(Problem, Counter); 14] = [
    (Problem::DiskFailed, Counter::ProblemDiskFailed),
    (Problem::DiskFull, Counter::ProblemDiskFull),
    (Problem::DiskStalled, Counter::ProblemDiskStalled),
    (Problem::StorageLimit, Counter::ProblemStorageLimit),
    (Problem::MemoryFull, Counter::ProblemMemoryFull),
    (Problem::BrokenLinks, Counter::ProblemBrokenLinks),
    (Problem::NoProgress, Counter::ProblemNoProgress),
    (Problem::WrongClock, Counter::ProblemWrongClock),
    (Problem::Unsupported, Counter::ProblemUnsupported),
    (Problem::Removed, Counter::ProblemRemoved),
    (Problem::Lagging, Counter::ProblemLagging),
    (Problem::LongQueues, Counter::ProblemLongQueues),
    (Problem::ShardStalled, Counter::ProblemShardStalled),
    (Problem::CutLink, Counter::ProblemCutLink),
];

pub fn refresh(streams: &Streams, counters: &mut Counters) {
    let (gauges, cluster) = (streams.gauges(), streams.cluster_gauges());
    for (counter, value) in [
        (Counter::Streams, gauges.streams),
        (Counter::StreamConsumers, gauges.consumers),
        (Counter::StreamMessages, gauges.messages),
        (Counter::StreamBytesMemory, gauges.stored_bytes[0]),
        (Counter::StreamBytesFile, gauges.stored_bytes[1]),
        (Counter::StreamMessagesLost, gauges.lost),
        (Counter::MemoryStreams, streams.memory_bytes() as u64),
        (Counter::StreamFlushes, gauges.flushes),
        (Counter::StreamFlushNanos, gauges.flush_nanos),
        (Counter::StreamCheckpoints, gauges.checkpoints),
        (Counter::StreamCheckpointing, gauges.checkpointing),
        (Counter::StreamColdReads, gauges.cold_reads),
        (Counter::StreamVolumesFull, gauges.volumes_full),
        (Counter::StreamVolumesFailed, gauges.volumes_failed),
        (Counter::StreamTaskMemoryFull, streams.lacks_task_memory().into()),
        (Counter::StreamDeadLetters, streams.dead_letters()),
        (Counter::StreamDeadLettersFull, streams.full_dead_letter_streams()),
        (Counter::StreamDeadLettersRefused, streams.refused_dead_letters()),
        (Counter::ClusterNodes, cluster.nodes),
        (Counter::ClusterNodesDown, cluster.nodes_down),
        (Counter::ClusterNodesUnhealthy, cluster.nodes_unhealthy),
        (Counter::ClusterMetadataCurrent, cluster.metadata_current),
        (Counter::ClusterMetadataLeader, cluster.metadata_leader),
        (Counter::ClusterReplicas, cluster.replicas),
        (Counter::ClusterLeaders, cluster.leaders),
        (Counter::ClusterLeaderless, cluster.leaderless),
        (Counter::ClusterQuiesced, cluster.quiesced),
        (Counter::ClusterCatchingUp, cluster.catching_up),
        (Counter::ClusterUnderReplicated, cluster.under_replicated),
        (Counter::ClusterReplicasMissing, cluster.missing),
        (Counter::ClusterStreamsLost, streams.lost_streams()),
        (Counter::ClusterUnsupported, cluster.unsupported),
        (Counter::ClusterElectionsWon, cluster.elections_won),
        (Counter::ClusterCatchUps, cluster.catch_ups),
        (Counter::ClusterForwarded, cluster.forwarded),
        (Counter::ClusterRefusedWithoutLeader, cluster.refused_without_leader),
        (Counter::ClusterInvalidFrames, cluster.invalid_frames),
    ] {
        counters.set(counter, value);
    }
    for (problem, counter) in PROBLEM_GAUGES {
        counters.set(counter, cluster.problems.has(problem).into());
    }
}
