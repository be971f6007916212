use std::collections::BTreeMap;

use muster_model::queues::{
    ClusterQueue, FlavorName, FlavorQuotas, LocalQueue, QueueName, Quota, ResourceGroup, StopPolicy,
};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::*;

const HOUR: u64 = 3_600_000;

fn read(text: &str) -> Vec<TraceJob> {
    read_trace(text.as_bytes()).unwrap()
}

fn errors(text: &str) -> Vec<String> {
    read_trace(text.as_bytes()).unwrap_err().iter().map(ToString::to_string).collect()
}

fn run(text: &str, gpus: u32, is_preemptible: bool) -> Report {
    let setup = Setup { gpus, gpus_per_node: 8, config: Default::default(), is_preemptible };
    replay(&read(text), setup, &mut |_| ())
}

fn longest_waits(report: &Report) -> BTreeMap<&str, u64> {
    report.by_team.iter().map(|(team, waits)| (team.as_str(), waits.longest.0)).collect()
}

#[test]
fn traces_are_read_as_spreadsheets_save_them() {
    let plain = "submit,duration,gpus,team\n0,5400,0.5,a\n1200,60,16,zoë\n";
    let expected = read(plain);
    assert_eq!((expected[0].duration, expected[0].gpu_millis), (Millis(5_400_000), 500));
    assert_eq!((expected[1].submitted, &*expected[1].team), (Timestamp(1_200_000), "zoë"));
    for text in [
        "\u{feff}submit,duration,gpus,team\r\n0,5400,0.5,a\r\n1200,60,16,zoë",
        "submit,duration,gpus,team\r0,5400,0.5,a\r1200,60,16,zoë\r",
        "submit;duration;gpus;team\n0;1.5h;0,5;a\n1200;0-00:01:00;16;zoë\n",
        "sep=;\nSubmit;Duration;GPUs;Team\n0;5.400;0,5;a\n1 200;60,00;16;zoë\n",
        "Jobs of March,,,\n,,,\nteam, gpus, submit, duration,\na, .5, 0, 1:30:00,\n\nzoë, 16, \
         \"1,200\", 6E1,\n,,,\n",
        "# An \
         export\nsubmit\tduration\tgpus\tteam\n0\t5400\t0.5\t\"a\"\nsubmit\tduration\tgpus\tteam\n1200\t60\t16\t'zoë\n",
    ] {
        assert_eq!(read(text), expected, "{text}");
    }
    let utf_16: Vec<u8> =
        format!("\u{feff}{plain}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let latin_1: Vec<u8> = plain.chars().map(|character| character as u8).collect();
    assert_eq!(read_trace(&utf_16).unwrap(), expected);
    assert_eq!(read_trace(&latin_1).unwrap(), expected);
}

#[test]
fn a_record_of_the_ledger_arrives_when_its_attempt_was_queued() {
    let jobs = read(
        "job,user,namespace,queue,priority,gpus,submitted,queued,start,end\n\
         train,alice,vision,lab,-5,8,1970-01-01T00:00:00Z,1970-01-01T01:00:00.250Z,1970-01-01 \
         02:00:00,1970-01-01T06:00:00+01:00\n",
    );
    let expected = TraceJob {
        submitted: Timestamp(HOUR + 250),
        duration: Millis(3 * HOUR),
        gpu_millis: 8000,
        user: UserName("alice".into()),
        team: "vision".into(),
        queue: "lab".into(),
        priority: -5,
    };
    assert_eq!(jobs, [expected]);
}

#[test]
fn the_output_of_sacct_is_read_without_steps_and_jobs_that_never_started() {
    let jobs = read(
        "JobID|User|Account|Priority|Submit|Start|End|Elapsed|AllocTRES\n\
         7|al|vision|4294|1970-01-01T01:00:00|1970-01-01T02:00:00|1970-01-02T04:00:00|1-02:00:00|\
         billing=8,cpu=8,gres/gpu:a100=2,gres/gpu=2,mem=1.50G,node=1\n\
         7.batch||vision||1970-01-01T02:00:00|1970-01-01T02:00:00|Unknown|00:01:00|gres/gpu=2\n\
         8_1|bo|speech|1|1970-01-01T02:00:00|1970-01-01T02:00:00|Unknown|00:30:00|\
         gres/gpu:a100=1,gres/gpu:h100=2,gres/gpumem=80G\n\
         9|bo|speech|1|1970-01-01T03:00:00|None|Unknown|00:00:00|gres/gpu=1\n\
         10_[1-9%2]|bo|speech|1|1970-01-01T03:00:00|1970-01-01T03:00:00|Unknown|00:00:00|\n\
         11+0|bo|speech|1|1970-01-01T03:00:00|1970-01-01T03:00:00|Unknown|00:01:00|cpu=1\n",
    );
    let job = |hour: u64, minutes: u64, gpus: u64, user: &str, team: &str| TraceJob {
        submitted: Timestamp(hour * HOUR),
        duration: Millis(minutes * 60_000),
        gpu_millis: gpus * 1000,
        user: UserName(user.into()),
        team: team.into(),
        queue: String::new(),
        priority: 0,
    };
    let first = job(1, 26 * 60, 2, "al", "vision");
    assert_eq!(jobs, [first, job(2, 30, 3, "bo", "speech"), job(3, 1, 0, "bo", "speech")]);

    for text in [
        "Submit|Elapsed|AllocTRES|Account\n0|00:01:00|gres/gpu=1|vision\n",
        "JobID|Submit|Elapsed|AllocTRES|Account\n7|0|00:01:00|billing=1,gres/gpu=1|vision\n\
         7.batch|0|00:01:00|gres/gpu=1|vision\n",
    ] {
        assert_eq!(read(text), [job(0, 1, 1, "vision", "vision")], "{text}");
    }

    // Other files may use the names of Slurm's columns for anything.
    let other = read("submit,start,end,elapsed,gpus,user,account\n0,0,60,5,1,al,vision\n");
    assert_eq!(other, [job(0, 1, 1, "al", "al")]);
}

#[test]
fn all_errors_of_a_trace_are_reported_with_their_lines() {
    assert_eq!(
        errors("submit,duration,gpus,team\n\n-1,soon,1,a\n"),
        [
            "line 3: submit is \"-1\", but must be seconds from 0, or a time such as \
             2026-01-31T08:00:00Z",
            "line 3: duration is \"soon\", but must be seconds from 0, or a duration such as \
             1h30m or 1:30:00",
        ]
    );

    for (text, expected) in [
        ("", "there are no jobs"),
        ("submit,duration,gpus,team\n", "there are no jobs"),
        ("submit,gpus\n1,1\n", "the header lacks duration, team"),
        ("submit,duration,gpus,gpus,team\n", "line 1: the column gpus appears more than once"),
        ("submit,duration,gpus,team\n0,1,1,a,b\n", "line 2: 5 cells for 4 columns"),
        ("submit,duration,gpus,team\n0,1,1,\"a\n", "line 2: a quotation mark is never closed"),
        (
            "submit;duration;gpus;team\n0;1.234;1;a\n",
            "line 2: duration is \"1.234\", which could have",
        ),
        (
            "submit,start,end,gpus,team\n0,5,4,1,a\n",
            "line 2: end is \"4\", which is before the start",
        ),
        ("submit,duration,gpus,team\n0,1,NaN,a\n", "line 2: gpus is \"NaN\""),
        ("Submit|Elapsed|AllocTRES\n", "the header lacks account"),
        (
            "Submit|Elapsed|AllocTRES|Account\n0|1|billing=1,gres/gpu=1|a\n0|1|gres/gpu=1|a\n",
            "line 3 may be a step",
        ),
        ("Submit|Elapsed|AllocTRES|User\n0|1|gres/gpu=x|a\n", "line 2: alloctres is"),
        ("Submit|Elapsed|AllocTRES|User\n0|1|cpu=8,node=1|a\n", "no job has gres/gpu"),
        (
            "Submit|Start|End|AllocTRES|User\n0|1|Unknown|gres/gpu=1|a\n",
            "line 2: end is \"Unknown\", because the job still runs",
        ),
        ("PK\x03\x04", "this is a workbook"),
    ] {
        let errors = errors(text);
        assert!(errors.len() == 1 && errors[0].starts_with(expected), "{text}: {errors:?}");
    }
}

#[test]
fn a_replay_backfills_by_limits_and_reports_waits() {
    // The limit of `long` is 4 hours, so only `short` ends before the gang is due.
    let trace = "submit,duration,gpus,team\n0,7200,8,long\n60,3600,16,gang\n120,600,8,short\n\
                 3600,36000,8,late\n7200,60,24,huge\n";
    let report = run(trace, 16, false);
    let expected = [("gang", 2 * HOUR - 60_000), ("late", 2 * HOUR), ("long", 0), ("short", 0)];
    assert_eq!(longest_waits(&report), BTreeMap::from(expected));
    assert_eq!((report.all.jobs, report.all.mean), (4, Millis(HOUR - 15_000)));
    assert_eq!((report.gangs.jobs, report.gangs.mean), (1, Millis(2 * HOUR - 60_000)));
    assert_eq!(report.utilization, Some(7800.0 / 14400.0));
    assert_eq!(report.unscheduled.len(), 1);
    assert_eq!(report.unscheduled[0].cause.name(), "ClusterTooSmall");
}

#[test]
fn an_account_waits_in_the_queue_of_its_namespace_even_without_the_flavor() {
    let quotas = [(ResourceName::nvidia_gpu(), Quota { nominal: 8, ..Quota::default() })].into();
    let flavors = vec![FlavorQuotas { flavor: FlavorName("h100".into()), quotas }];
    let mut queue = ClusterQueue { namespace_selector: Some(Vec::new()), ..Default::default() };
    queue.member.groups.push(ResourceGroup { flavors });
    let mut config = SchedulerConfig::default();
    config.queues.insert(QueueName("lab".into()), queue);
    let local = LocalQueue { queue: QueueName("lab".into()), stop: StopPolicy::None };
    config.local_queues.entry("ml-lab".into()).or_default().insert("default".into(), local);

    let trace = read("submit,duration,gpus,team\n0,3600,8,ML_lab\n0,3600,8,ML_lab\n");
    let setup = Setup { gpus: 16, gpus_per_node: 8, config, is_preemptible: false };
    let report = replay(&trace, setup, &mut |_| ());
    assert_eq!(longest_waits(&report), BTreeMap::from([("ML_lab", HOUR)]));
    assert!(report.teams_without_queue.is_empty() && report.unscheduled.is_empty(), "{report:?}");
}

#[test]
fn all_time_without_progress_counts_as_the_wait_of_a_victim() {
    let report = run("submit,duration,gpus,team\n0,36000,8,long\n7200,600,8,short\n", 8, true);
    assert_eq!(longest_waits(&report), BTreeMap::from([("long", 660_000), ("short", 60_000)]));
    assert_eq!(report.preemptions, 1);
}

#[test]
fn priorities_of_a_trace_preempt() {
    let trace = "submit,duration,gpus,team,priority\n0,36000,8,low,0\n600,600,8,high,7\n";
    assert_eq!(longest_waits(&run(trace, 8, false))["high"], PREEMPTION_COST.0);
}

#[test]
fn jobs_that_a_time_limit_stops_are_reported_as_killed() {
    let trace = read("submit,duration,gpus,team\n0,86400,8,a\n0,3600,8,a\n0,60,8,b\n");
    let mut config = SchedulerConfig::default();
    config.limits.max_run_time = Some(Millis(HOUR));
    let setup = Setup { gpus: 8, gpus_per_node: 8, config, is_preemptible: false };
    let report = replay(&trace, setup, &mut |_| ());
    assert_eq!((report.all.jobs, report.all.killed), (3, 1));
    assert_eq!((report.by_team["a"].killed, report.by_team["b"].killed), (1, 0));
}

#[test]
fn a_perturbed_trace_depends_on_its_seed_and_differs_by_at_most_one_percent() {
    let trace = read(&format!("submit,duration,gpus,team\n{}", "0,1000,1,a\n".repeat(1000)));
    assert_eq!(perturbed(&trace, 0), trace);
    assert_eq!(perturbed(&trace, 1), perturbed(&trace, 1));
    assert_ne!(perturbed(&trace, 1), perturbed(&trace, 2));

    let mut durations: Vec<u64> = perturbed(&trace, 1).iter().map(|job| job.duration.0).collect();
    durations.sort_unstable();
    assert!((990_000..991_000).contains(&durations[0]), "{}", durations[0]);
    assert!((999_000..1_001_000).contains(&durations[500]), "{}", durations[500]);
    assert!((1_009_000..=1_010_000).contains(&durations[999]), "{}", durations[999]);
}

#[test]
fn the_median_of_reports_has_the_middle_of_each_figure() {
    let behind =
        |seconds| run(&format!("submit,duration,gpus,team\n0,{seconds},8,a\n1,60,8,b\n"), 8, false);
    assert_eq!(Report::median(&[behind(900), behind(100), behind(200)]), Some(behind(200)));
    assert_eq!(Report::median(&[]), None);
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn any_text_is_read_or_refused(
        characters in prop::collection::vec(prop::sample::select(Vec::from_iter("0123456789,,,;.:-e\"\n\r é".chars())), 0..60),
    ) {
        let text = format!("submit,duration,gpus,team\n{}", String::from_iter(characters));
        match read_trace(text.as_bytes()) {
            Ok(jobs) => prop_assert!(!jobs.is_empty()),
            Err(errors) => prop_assert!(!errors.is_empty()),
        }
    }

    #[test]
    fn quoted_cells_survive(
        characters in prop::collection::vec(prop::sample::select(Vec::from_iter("a,;\t\"\n# é".chars())), 0..12),
        delimiter in prop::sample::select(csv::DELIMITERS.to_vec()),
    ) {
        let team = format!("<{}>", String::from_iter(characters));
        let quoted = format!("\"{}\"", team.replace('"', "\"\""));
        let rows = [["submit", "duration", "gpus", "team"], ["1", "2", "3", &quoted]];
        let text = rows.map(|row| row.join(&delimiter.to_string())).join("\r\n");
        prop_assert_eq!(&read(&text)[0].team, &team);
    }
}
