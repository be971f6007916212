//! The resource usage of nodes and jobs at one moment, as tables and as JSON.

use muster_client::{JobPhase, api};
use serde_json::{Value, json};

use crate::output::{TextTable, table_lines};

/// Usage computed from two samples. The earlier one only serves as the baseline for CPU time.
pub(super) struct Snapshot {
    usage: api::GetUsageReply,
    nodes: Vec<Node>,
    jobs: Vec<Job>,
}

struct Node {
    name: String,
    /// The cores that jobs may use.
    cores: f64,
    memory: u64,
    /// `None` if the agent does not answer.
    used: Option<ResourceUsage>,
}

struct Job {
    job: api::Ref,
    phase: String,
    /// What the job is waiting for.
    detail: String,
    ranks: Vec<Rank>,
}

struct Rank {
    name: String,
    node: String,
    used: ResourceUsage,
}

#[derive(Default)]
struct ResourceUsage {
    /// How many cores are busy. `None` if there is no earlier sample yet.
    cores: Option<f64>,
    memory: u64,
    gpus: Vec<api::GpuUsage>,
}

impl ResourceUsage {
    fn between(before: Option<&api::Usage>, now: &api::Usage) -> Self {
        let cores = before.filter(|before| before.at_ms < now.at_ms).map(|before| {
            now.cpu_ms.saturating_sub(before.cpu_ms) as f64 / (now.at_ms - before.at_ms) as f64
        });
        Self { cores, memory: now.memory, gpus: now.gpus.clone() }
    }

    /// Returns the table cells: cores, memory, the utilization of each GPU, and total GPU memory.
    fn cells(&self, cores: Option<f64>, memory: Option<u64>) -> Vec<String> {
        let busy = self.cores.map_or("-".to_owned(), |cores| format!("{cores:.1}"));
        let percent = |gpu: &api::GpuUsage| match gpu.percent {
            Some(percent) => format!("{percent}%"),
            None => "?".to_owned(),
        };
        let gpus: Vec<String> = self.gpus.iter().map(percent).collect();
        let sum = |of: fn(&api::GpuUsage) -> u64| self.gpus.iter().map(of).sum::<u64>();
        let has_gpus = !gpus.is_empty();
        vec![
            cores.map_or(busy.clone(), |cores| format!("{busy}/{cores}")),
            match memory {
                Some(total) => format!("{}/{}Gi", gib(self.memory), gib(total)),
                None if self.memory < 1 << 30 => format!("{}Mi", self.memory >> 20),
                None => format!("{}Gi", gib(self.memory)),
            },
            if has_gpus { gpus.join(" ") } else { "-".to_owned() },
            if has_gpus {
                format!("{}/{}Gi", gib(sum(|gpu| gpu.memory)), gib(sum(|gpu| gpu.memory_total)))
            } else {
                "-".to_owned()
            },
        ]
    }

    fn to_json(&self) -> Value {
        let gpu = |gpu: &api::GpuUsage| {
            json!({
                "index": gpu.index,
                "percent": gpu.percent,
                "memoryBytes": gpu.memory,
                "memoryTotalBytes": gpu.memory_total,
            })
        };
        json!({
            "cores": self.cores,
            "memoryBytes": self.memory,
            "gpus": self.gpus.iter().map(gpu).collect::<Vec<_>>(),
        })
    }
}

impl Snapshot {
    pub(super) fn new(before: &api::GetUsageReply, usage: api::GetUsageReply) -> Self {
        let mut jobs: Vec<Job> = usage.jobs.iter().map(|active| Job::new(active.clone())).collect();
        // Suspended jobs use nothing, and may stay around for a long time.
        jobs.retain(|job| JobPhase::named(&job.phase) != Some(JobPhase::Suspended));
        let mut nodes = Vec::new();
        for node in &usage.nodes {
            let before = before.nodes.iter().find(|old| old.name == node.name);
            let amount = |name: &str| node.capacity.get(name).copied().unwrap_or(0);
            nodes.push(Node {
                name: node.name.clone(),
                cores: amount("cpu") as f64 / 1000.0,
                memory: amount("memory"),
                used: node.usage.as_ref().map(|now| {
                    ResourceUsage::between(before.and_then(|before| before.usage.as_ref()), now)
                }),
            });

            for rank in &node.replicas {
                let old = before.and_then(|before| {
                    let is_same_replica = |old: &&api::ReplicaUsage| {
                        old.job == rank.job && old.replica == rank.replica
                    };
                    before.replicas.iter().find(is_same_replica)?.usage.as_ref()
                });

                let now = rank.usage.clone().unwrap_or_default();
                let rank_now = Rank {
                    name: rank.replica.clone(),
                    node: node.name.clone(),
                    used: ResourceUsage::between(old, &now),
                };

                let is_owner = |job: &&mut Job| Some(&job.job) == rank.job.as_ref();
                if let Some(job) = jobs.iter_mut().find(is_owner) {
                    job.ranks.push(rank_now);
                }
            }
        }

        Self { usage, nodes, jobs }
    }

    /// Returns the latest sample.
    pub(super) fn usage(&self) -> &api::GetUsageReply {
        &self.usage
    }

    /// Formats the tables of nodes and jobs.
    pub(super) fn lines(&self, namespaces: bool) -> Vec<String> {
        let nodes = self.nodes.iter().map(|node| {
            let cells = match &node.used {
                Some(used) => used.cells(Some(node.cores), Some(node.memory)),
                None => vec!["?".to_owned(); 4],
            };
            [vec![node.name.clone()], cells].concat()
        });
        let header = vec!["NODE", "CPU", "MEMORY", "GPU", "GPU MEMORY"];
        let mut lines = table_lines(&TextTable { header, rows: nodes.collect() });
        lines.push(String::new());
        if self.jobs.is_empty() {
            lines.push("no jobs are running or waiting".to_owned());
            return lines;
        }
        let header = vec!["JOB", "STATE", "REPLICA", "NODE", "CPU", "MEMORY", "GPU", "GPU MEMORY"];
        let rows = self.jobs.iter().flat_map(|job| job.rows(namespaces)).collect();
        lines.extend(table_lines(&TextTable { header, rows }));
        // Wait reasons are printed below the table, because they are too wide for a column.
        let waiting = self.jobs.iter().filter(|job| job.ranks.is_empty() && !job.detail.is_empty());
        lines.extend(waiting.map(|job| format!("{}: {}", job.name(namespaces), job.detail)));
        lines
    }

    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        self.jobs.iter().map(|job| format!("{}/{}", job.job.kind.to_lowercase(), job.job.name))
    }

    pub(super) fn to_json(&self) -> Value {
        let node = |node: &Node| {
            json!({
                "name": node.name,
                "capacity": {"cores": node.cores, "memoryBytes": node.memory},
                "usage": node.used.as_ref().map(ResourceUsage::to_json),
            })
        };
        let rank = |rank: &Rank| {
            json!({
                "name": rank.name,
                "node": rank.node,
                "usage": rank.used.to_json(),
            })
        };
        let job = |job: &Job| {
            json!({
                "kind": job.job.kind,
                "namespace": job.job.namespace,
                "name": job.job.name,
                "phase": job.phase,
                "detail": job.detail,
                "ranks": job.ranks.iter().map(rank).collect::<Vec<_>>(),
            })
        };
        json!({
            "nodes": self.nodes.iter().map(node).collect::<Vec<_>>(),
            "jobs": self.jobs.iter().map(job).collect::<Vec<_>>(),
        })
    }
}

impl Job {
    fn new(active: api::ActiveJob) -> Self {
        let summary = active.summary.unwrap_or_default();
        let phase = summary.phase;
        let detail = summary.detail;
        Self { job: active.job.unwrap_or_default(), phase, detail, ranks: Vec::new() }
    }

    fn name(&self, with_namespace: bool) -> String {
        if with_namespace {
            format!("{}/{}", self.job.namespace, self.job.name)
        } else {
            self.job.name.clone()
        }
    }

    /// Returns a row for each rank. Only the first row names the job.
    fn rows(&self, namespaces: bool) -> Vec<Vec<String>> {
        let name = vec![self.name(namespaces), self.phase.clone()];
        if self.ranks.is_empty() {
            return vec![[name, vec!["-".to_owned(); 6]].concat()];
        }
        let row = |(index, rank): (usize, &Rank)| {
            let name = if index == 0 { name.clone() } else { vec![String::new(); 2] };
            let rest = vec![rank.name.clone(), rank.node.clone()];
            [name, rest, rank.used.cells(None, None)].concat()
        };
        self.ranks.iter().enumerate().map(row).collect()
    }
}

fn gib(bytes: u64) -> String {
    format!("{:.1}", bytes as f64 / f64::from(1 << 30))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(at_ms: u64, cpu_ms: u64) -> api::GetUsageReply {
        let job =
            api::Ref { name: "train".into(), kind: "PyTorchJob".into(), ..Default::default() };
        let gpu = |index, percent| api::GpuUsage {
            index,
            percent,
            memory: 1 << 30,
            memory_total: 8 << 30,
        };

        let usage = api::Usage {
            at_ms,
            cpu_ms,
            memory: 3 << 29,
            gpus: vec![gpu(0, Some(87)), gpu(1, None)],
        };

        let rank = api::ReplicaUsage {
            job: Some(job),
            replica: "worker-0".into(),
            usage: Some(usage.clone()),
            next_restart: None,
        };

        let capacity = [("cpu".to_owned(), 8000), ("memory".to_owned(), 16 << 30)];
        let node = api::NodeUsage {
            name: "box".into(),
            capacity: capacity.into(),
            usage: Some(usage),
            replicas: vec![rank],
        };

        let silent = api::NodeUsage { name: "old".into(), ..Default::default() };
        let job = |job: api::Ref, phase: &str, detail: &str| api::ActiveJob {
            job: Some(job),
            summary: Some(api::JobSummary {
                phase: phase.into(),
                detail: detail.into(),
                ..Default::default()
            }),
        };

        let waiting = api::Ref { name: "next".into(), ..Default::default() };
        let train = node.replicas[0].job.clone().unwrap_or_default();
        api::GetUsageReply {
            nodes: vec![node, silent],
            jobs: vec![job(train, "Running", ""), job(waiting, "Queued", "no room")],
        }
    }

    #[test]
    fn a_snapshot_has_nodes_ranks_and_waiting_jobs() {
        let snapshot = Snapshot::new(&measured(1000, 500), measured(2000, 2500));
        let expected = "\
NODE   CPU     MEMORY       GPU     GPU MEMORY
box    2.0/8   1.5/16.0Gi   87% ?   2.0/16.0Gi
old    ?       ?            ?       ?

JOB     STATE     REPLICA    NODE   CPU   MEMORY   GPU     GPU MEMORY
train   Running   worker-0   box    2.0   1.5Gi    87% ?   2.0/16.0Gi
next    Queued    -          -      -     -        -       -
next: no room";
        assert_eq!(snapshot.lines(false).join("\n"), expected);
        assert_eq!(snapshot.to_json()["jobs"][0]["ranks"][0]["usage"]["cores"], 2.0);
    }

    #[test]
    fn the_first_sample_has_no_cpu_usage() {
        let snapshot = Snapshot::new(&api::GetUsageReply::default(), measured(2000, 2500));
        assert!(snapshot.lines(false)[1].starts_with("box    -/8"));
    }
}
