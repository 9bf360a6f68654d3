//! Starts and ends the members of a cluster, in the order in which they depend on each other.

use super::process::{self, Process};
use super::state::{Cluster, Member};
use super::{Failure, NODES_MAX, Result};
use crate::cli::output;

/// Starts the dead processes of these nodes, and those that the nodes need. Returns when all of them serve.
pub(super) fn start(cluster: &mut Cluster, numbers: &[u8]) -> Result<()> {
    cluster.state.is_stopped = false;
    // The scheduler needs no other process, and should listen by the time that the sidecars dial it.
    let scheduler = cluster.scheduler();
    spawn(cluster, scheduler.as_slice())?;
    spawn(cluster, &[Member::LogTrimmer])?;
    start_daemons(cluster, cluster.own_store().as_slice())?;
    cluster.remember_store_offset()?;
    let sidecars: Vec<_> = numbers.iter().map(|&number| Member::Node(number)).collect();
    start_daemons(cluster, &sidecars)?;
    let executors: Vec<_> = numbers.iter().flat_map(|&number| cluster.executors(number)).collect();
    spawn(cluster, &executors)?;
    let cloudburst = cluster.state.cloudburst.as_ref();
    cloudburst.map_or(Ok(()), |cloudburst| cloudburst.await_ready(cluster, &executors))
}

fn start_daemons(cluster: &mut Cluster, members: &[Member]) -> Result<()> {
    spawn(cluster, members)?;
    members.iter().try_for_each(|&member| {
        process::await_ready(member, || cluster.running(member).is_some(), &cluster.place(member))
    })
}

fn spawn(cluster: &mut Cluster, members: &[Member]) -> Result<()> {
    for &member in members {
        if cluster.running(member).is_none() {
            // The children of a dead process may still hold its ports.
            kill(cluster, [member])?;
            let process = process::spawn(cluster.command(member)?, member, &cluster.place(member))?;
            cluster.remember(member, process)?;
        }
    }
    Ok(())
}

/// Kills members, together with the processes that they have started.
pub(super) fn kill(cluster: &Cluster, members: impl IntoIterator<Item = Member>) -> Result<()> {
    members.into_iter().try_for_each(|member| {
        let latest = cluster.latest_process(member);
        latest.map_or(Ok(()), |process| process.kill_group(&cluster.place(member)))
    })
}

/// Makes the nodes from 1 to `count` members of the cluster, without starting them.
pub(super) fn admit_up_to(cluster: &mut Cluster, count: u8) -> Result<()> {
    if count > cluster.state.nodes {
        require_room(count)?;
    }
    while cluster.state.nodes < count {
        cluster.state.nodes += 1;
        cluster.save()?;
        cluster.state.network.add_node(cluster.state.nodes)?;
    }
    Ok(())
}

fn require_room(count: u8) -> Result<()> {
    if i64::from(count) > NODES_MAX {
        return Err(Failure(format!(
            "a cluster has at most {NODES_MAX} nodes; aft cluster restart brings a drained one back"
        )));
    }
    Ok(())
}

/// Records which nodes are drained, and tells the running sidecars who their peers are now.
pub(super) fn publish_members(cluster: &Cluster) -> Result<()> {
    cluster.save()?;
    if cluster.write_peers()? {
        cluster.sidecars().filter_map(|sidecar| cluster.running(sidecar)).for_each(Process::reload);
    }
    Ok(())
}

/// Stops a node. The state file records that first, so that a later command can finish an interrupted stop.
pub(super) fn stop_node(cluster: &mut Cluster, number: u8) -> Result<()> {
    cluster.state.draining.insert(number);
    cluster.save()?;
    end_processes(cluster, number)?;
    cluster.state.draining.remove(&number);
    cluster.save()
}

/// Stops the nodes that an interrupted `drain` or `restart` has left running without work.
pub(super) fn finish_draining(cluster: &mut Cluster) -> Result<()> {
    for number in cluster.state.draining.clone() {
        stop_node(cluster, number)?;
    }
    publish_members(cluster)
}

/// Ends a node in order: first the calls of its executors, then the executors, and then its sidecar.
fn end_processes(cluster: &Cluster, number: u8) -> Result<()> {
    let runs = |member| cluster.running(member).is_some();
    // The scheduler keeps placing calls on a draining executor if it has no other.
    let has_successor =
        cluster.serving_nodes().any(|other| other != number && cluster.executors(other).any(runs));
    let can_drain = has_successor && runs(Member::Scheduler) && cluster.executors(number).any(runs);
    if let Some(cloudburst) = cluster.state.cloudburst.as_ref().filter(|_| can_drain)
        && let Err(why) = cloudburst.drain(cluster, number)
    {
        output::print_error(format_args!(
            "{why}; node {number} stops anyway, and the scheduler retries its calls on other nodes"
        ));
    }
    kill(cluster, cluster.executors(number))?;
    cluster.running(Member::Node(number)).map_or(Ok(()), Process::stop)
}

/// Ends all processes in order, and waits until the disk has the data.
pub(super) fn stop(cluster: &mut Cluster) -> Result<()> {
    // SIGTERM alone would leave a backlog until the next start, while its callers wait.
    if let Some(cloudburst) = &cluster.state.cloudburst
        && cluster.running(Member::Scheduler).is_some()
        && let Err(why) = cloudburst.finish_calls(cluster)
    {
        let consequence = if cloudburst.stores_calls() {
            "the calls that have a future continue after aft cluster up"
        } else {
            "--calls-in-memory keeps no call for the next start"
        };
        output::print_error(format_args!("{why}; the cluster stops anyway, and {consequence}"));
    }
    end_in_order(cluster)?;
    cluster.state.draining.clear();
    cluster.remember_stop()
}

/// Ends the scheduler with SIGTERM, on which it answers its direct calls, and finishes or hands over the others.
pub(super) fn stop_scheduler(cluster: &Cluster) -> Result<()> {
    cluster.running(Member::Scheduler).map_or(Ok(()), Process::stop)
}

fn end_in_order(cluster: &Cluster) -> Result<()> {
    // The scheduler goes first, because it needs the executors and the sidecars for its last calls.
    stop_scheduler(cluster)?;
    kill(cluster, cluster.members().filter(|member| matches!(member, Member::Executor { .. })))?;
    cluster.unknown_processes().try_for_each(Process::stop)?;
    cluster.members().filter_map(|member| cluster.running(member)).try_for_each(Process::stop)
}

/// Removes the cluster. Its processes are simply killed if their data is removed, too.
pub(super) fn down(cluster: Cluster) -> Result<()> {
    if cluster.own_store().is_none() {
        end_in_order(&cluster)?;
    }
    cluster.unknown_processes().try_for_each(Process::stop)?;
    kill(&cluster, cluster.members())?;
    cluster.state.network.remove(cluster.state.nodes)?;
    cluster.remove()
}
