//! What garbage collection costs: compares with a sidecar that collects nothing.

use serde::Serialize;

use super::Soak;
use crate::BenchError;
use crate::client::SidecarClient;
use crate::figures::{Compared, Figures, median};
use crate::measure::{Way, measure};
use crate::report::{Table, micros, per_second, ratio};
use crate::sidecar::Sidecar;

type Unit = fn(f64) -> String;

/// Medians over the rounds.
#[derive(Serialize)]
pub(super) struct Collecting {
    transactions_per_s: Compared,
    server_cpu_us: Compared,
    commit_p99_us: Compared,
}

impl Collecting {
    pub(super) fn measure(soak: &Soak<'_>) -> Result<Self, BenchError> {
        soak.run.step("with and without garbage collection");
        let nothing = soak.sidecar("nothing", ("--collect-garbage", "false"))?;
        // Ten times as often as by default.
        let collects = soak.sidecar("collects", ("--sweep-each", "60"))?;
        soak.fill(&nothing)?;
        soak.fill(&collects)?;
        let mut figures = [Vec::new(), Vec::new()];
        for round in 0..soak.options.compare_rounds {
            let [without, with] = &mut figures;
            let mut turns = [(&nothing, without), (&collects, with)];
            // Each sidecar goes first in half of the rounds.
            turns.rotate_left(round % 2);
            for (sidecar, figures) in turns {
                figures.extend(one_turn(soak, sidecar)?);
            }
        }
        let compared = |figure: fn(&Figures) -> f64| {
            let [collects_nothing, sidecar] =
                figures.each_ref().map(|rounds| median(rounds.iter().map(figure)));
            Compared::new(collects_nothing, sidecar)
        };
        Ok(Self {
            transactions_per_s: compared(|figures| figures.per_s),
            server_cpu_us: compared(|figures| figures.server_cpu_us.unwrap_or_default()),
            commit_p99_us: compared(|figures| figures.time("commit").p99_us),
        })
    }

    pub(super) fn render(&self) -> String {
        let mut table = Table::new(&["garbage collection", "without", "with", "ratio"]);
        let rows: [(_, _, Unit); 3] = [
            ("transactions", &self.transactions_per_s, per_second),
            ("CPU time for each", &self.server_cpu_us, micros),
            ("commit, p99", &self.commit_p99_us, micros),
        ];
        for (name, compared, unit) in rows {
            let Compared { floor, sidecar, .. } = *compared;
            let ratio = ratio(sidecar, floor);
            table.row(name, [unit(floor), unit(sidecar), ratio]);
        }
        table.render()
    }
}

/// Measures one sidecar for a whole round. In short turns, one sidecar would collect its garbage while the other one is
/// measured.
fn one_turn(soak: &Soak<'_>, sidecar: &Sidecar) -> Result<Vec<Figures>, BenchError> {
    let work = |_| {
        let client = SidecarClient::connect(&sidecar.ipc_dir)?;
        Ok(client.transactions(soak.options.keys, soak.value.clone()))
    };
    let clients = (0..soak.options.clients).map(work).collect::<Result<_, BenchError>>()?;
    let server = Some(sidecar.process.pid());
    measure(vec![Way::new("sidecar", server, clients)], 1, soak.options.compare_seconds)
}
