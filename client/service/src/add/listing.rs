//! Lists each writable mount of the containers as saved or not saved.

use cairn_client_terminal::output::Output;
use cairn_client_views::table;

use super::plan::Plan;
use crate::coverage::{Disposable, Fate, Source, Writable};
use crate::tool::quoted;
use crate::workload::{Kind, Workload};

/// Returns whether a mount that is needed is not saved.
pub(super) async fn print(plan: &Plan, output: &Output) -> bool {
    let marks = &plan.run.program.disposable;
    let (mut rows, mut warnings, mut unused) = (Vec::new(), Vec::new(), Vec::from_iter(marks));
    if let Some((workload, engine)) = plan.workload.as_ref().and_then(|it| Some((it, it.engine()?))) {
        let disposable = Disposable { marks, base: workload.base() };
        for declared in workload.declared_mounts() {
            for mount in declared.writables(engine).await {
                let fate = mount.fate(&workload.site, engine, &disposable).await;
                unused.retain(|mark| !mount.is_marked_by(mark, disposable.base));
                let warning =
                    mount.lack(fate).map(|lack| format!("not saved: {lack}; {}", remedy(plan, workload, &mount)));
                warnings.extend(warning.filter(|warning| !warnings.contains(warning)));
                rows.push([
                    mount.user.clone(),
                    mount.target.display().to_string(),
                    mount.to_string(),
                    word(fate).into(),
                ]);
            }
        }
    }
    if !rows.is_empty() {
        output.note(table(["CONTAINER", "PATH", "SOURCE", "SAVED"], rows));
    }
    warnings.iter().for_each(|warning| output.warn(warning));
    for mark in unused {
        output.warn(&format!("--disposable {} names no writable mount", mark.display()));
    }
    !warnings.is_empty()
}

fn word(fate: Fate) -> &'static str {
    match fate {
        Fate::Saved => "yes",
        Fate::PartlySaved => "in part",
        Fate::Unsaved => "no",
        Fate::Disposable => "no, disposable",
    }
}

fn remedy(plan: &Plan, workload: &Workload, mount: &Writable) -> String {
    let state = plan.run.state.display();
    let save = match (&mount.source, &workload.kind) {
        // An installed service keeps its state's path.
        (Source::Path(path), Kind::Compose(project))
            if path.starts_with(project.dir()) && path != project.dir() && !plan.is_installed() =>
        {
            format!("pass --state {}", quoted(&format!("{}/", project.dir().display())))
        }
        (Source::Anonymous, Kind::Compose(_) | Kind::Container(_)) => "give it a name".into(),
        _ => format!("mount a directory inside {state} instead"),
    };
    format!("to save it, {save}; if it is not needed, pass --disposable {}", quoted(&mount.mark().to_string_lossy()))
}
