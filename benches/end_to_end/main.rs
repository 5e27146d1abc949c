//! The end-to-end benchmark: measures drave and Kafka with the workloads of `drave bench`, using
//! real broker processes and sockets.
//!
//! `cargo bench --profile release --bench end_to_end -- --kafka-script benches/kafka/cluster`
//! measures both systems. A different script must support the same commands. Without a script, only
//! drave is measured. `--page PATH` runs the measurements for the performance page and writes the
//! page.

mod arguments;
mod cgroup;
mod cold;
mod cpu;
mod curves;
mod device;
mod figures;
mod flames;
mod load;
mod machine;
mod page;
mod page_cache;
mod report;
mod rounds;
mod scenarios;
mod servers;
mod steady;
mod target;

use anyhow::Context;
use clap::Parser;

use arguments::{Arguments, Output};
use target::Target;

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    // On a single thread, so that the load generator uses at most one core.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(Box::pin(run(&arguments)))
}

async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let temporary = tempfile::tempdir()?;
    let data = arguments.data.as_deref().unwrap_or(temporary.path());
    std::fs::create_dir_all(data).context("cannot create the data directory")?;
    if let Some(minutes) = arguments.steady {
        let disk_rate = arguments.disk_rate;
        let servers = Target::Drave.start(arguments, data, disk_rate).await?;
        steady::measure(&servers, data, minutes, &arguments.steady_plot).await?;
        return servers.stop().await;
    }
    let rounds = rounds::measure(arguments, data).await?;
    let rows = report::rows(&rounds.samples);
    match arguments.output {
        Output::Table => println!("{}", report::table(&rows)),
        Output::Json => println!("{}", serde_json::to_string_pretty(&rows)?),
    }
    if let Some(path) = &arguments.page {
        let curves = if arguments.without_charts {
            None
        } else {
            Some(curves::measure(arguments, data).await?)
        };
        let results = page::Results {
            rows,
            disks: rounds.disks,
            curves,
        };
        page::write(path, arguments, &results)?;
    }
    Ok(())
}
