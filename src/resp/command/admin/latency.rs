//! `LATENCY`: the latency spikes of the server.

use crate::resp::{
    command::{control::Control, subcommand::other_subcommand},
    events::latency::Latency,
    fail::Done,
    shared::Shared,
    wire::{
        reply::Reply,
        request::{Args, is},
    },
};

pub(crate) fn latency(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let latency = &control.shared.latency;
    match (&args[1], args.len()) {
        (w, 2) if is(w, "LATEST") => latest(latency, reply),
        (w, 3) if is(w, "HISTORY") => history(latency, &args[2], reply),
        (w, _) if is(w, "RESET") => {
            let names = args.from(2);
            let is_named = |event: &str| names.len() == 0 || names.iter().any(|name| is(name, event));
            reply.int(latency.reset(is_named) as i64);
        }
        (w, _) if is(w, "HISTOGRAM") => histograms(control.shared, args.from(2), reply),
        (w, 2) if is(w, "DOCTOR") => reply.verbatim(&report(latency)),
        _ => return other_subcommand("LATENCY", args, reply),
    }
    Ok(())
}

/// The calls of these commands, or of all, that took at most so many microseconds.
fn histograms(shared: &Shared, names: Args<'_>, reply: &mut Reply<'_>) {
    let mut commands = shared.counters.by_command.report();
    commands.retain(|command| {
        command.times.count() > 0 && (names.len() == 0 || names.iter().any(|name| is(name, command.name)))
    });
    reply.map(commands.len());
    for command in commands {
        let mut buckets: Vec<_> = command.times.buckets().filter(|(_, calls)| *calls > 0).collect();
        buckets.dedup_by_key(|(_, calls)| *calls);
        reply.bulk(command.name.as_bytes());
        reply.map(2);
        reply.bulk(b"calls");
        reply.int(command.times.count() as i64);
        reply.bulk(b"histogram_usec");
        reply.map(buckets.len());
        buckets
            .into_iter()
            .flat_map(|(nanos, calls)| [nanos / 1000, calls])
            .for_each(|number| reply.int(number as i64));
    }
}

fn latest(latency: &Latency, reply: &mut Reply<'_>) {
    let events = latency.events();
    reply.array(events.len());
    for (event, series) in &events {
        let Some(last) = series.samples.back() else { continue };
        reply.array(4);
        reply.bulk(event.as_bytes());
        [last.at_secs, last.millis, series.max_millis].into_iter().for_each(|n| reply.int(n as i64));
    }
}

fn history(latency: &Latency, name: &[u8], reply: &mut Reply<'_>) {
    let series = latency.events().into_iter().find(|(event, _)| is(name, event));
    let samples = series.map(|(_, series)| series.samples).unwrap_or_default();
    reply.array(samples.len());
    for sample in samples {
        reply.array(2);
        reply.int(sample.at_secs as i64);
        reply.int(sample.millis as i64);
    }
}

fn report(latency: &Latency) -> String {
    if !latency.is_on() {
        return "Latency monitoring is off: set its threshold in milliseconds with CONFIG SET \
                latency-monitor-threshold. SLOWLOG GET lists slow commands.\n"
            .to_owned();
    }
    let events = latency.events();
    if events.is_empty() {
        return format!("Nothing took {} ms or longer.\n", latency.threshold_millis());
    }
    let line = |(event, series): &(&str, crate::resp::events::latency::Series)| {
        let seconds = series.samples.len();
        format!("{event}: spikes in {seconds} of the recorded seconds, at most {} ms.\n", series.max_millis)
    };
    events.iter().map(line).collect()
}
