//! Saves and loads with their inputs and outputs (spool, files, directories), and the lease timers and signals that
//! an agent uses.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_client::api::{Error, Loaded, Outcome, Saved};
use cairn_client::deliver::Output;
use cairn_client::dial::Client;
use cairn_client::fault::{Cause, Fault, FileFault};
use cairn_client::fetch::Range;
use cairn_client::hangup::Hangup;
use cairn_client::lease::{Alarm, Moment, RENEWALS, Term};
use cairn_client::load::LoadOptions;
use cairn_client::observe::Observer;
use cairn_client::request::new_id;
use cairn_client::save::{SaveOptions, Source};
use cairn_client::source::{BUFFER_BYTES, Report, SourceFile};
use cairn_client::spool::{Spool, SpoolFile, Spooled};
use cairn_client::tree::{check_unmounted, pack, remove, unpack};
use cairn_store::archive::Policy;
use cairn_store::id::Incarnation;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Ack, Epoch, Version};

use crate::{error, spawned, value};

fn traits() {
    value::<(Moment, Term)>();
    error::<Fault>();
    error::<FileFault>();
}

async fn saves(client: Client, name: Name, observer: Observer) -> Result<(), Fault> {
    let spool: Spool = Client::spool(&client).await?;
    let mut file: SpoolFile = Spool::writer(&spool)?;
    file.write_all(b"state").unwrap();
    file.rewind().unwrap();
    let _: &Path = SpoolFile::path(&file);
    let spooled: Spooled = SpoolFile::commit(file);
    let _: (Incarnation, &Path, &str) =
        (Spooled::incarnation(&spooled), Spooled::path(&spooled), Spooled::name(&spooled));
    let options = SaveOptions {
        name: name.clone(),
        source: Source::Spooled(spooled),
        replicas: 1_u8,
        ack: Ack::All,
        keep: 3_u32,
        if_version: Some(Version::NONE),
        epoch: Some(Epoch(1)),
        labels: BTreeMap::from([("app".to_owned(), "bank".to_owned())]),
        archive: Some(Policy::Always),
        request: new_id(),
        repeats: false,
        observer: Some(observer),
    };
    let _: Saved = Client::save(&client, options).await?;
    let source = Source::File { path: PathBuf::from("state"), take: true };
    let _: Saved = Client::save(&client, SaveOptions::new(name, source)).await?;
    Ok(())
}

fn sources(source: Source) -> Source {
    match source {
        Source::File { path, take } => Source::File { path, take: !take },
        Source::Spooled(spooled) => Source::Spooled(spooled),
        Source::Stream(stream) => {
            let _: Box<dyn Read + Send> = stream;
            Source::stream(io::empty())
        }
        Source::Tree(path) => Source::Tree(PathBuf::clone(&path)),
    }
}

async fn loads(
    client: Client,
    name: Name,
    on: NodeName,
    output: Output,
    observer: Observer,
) -> Result<Loaded, Fault> {
    let options = LoadOptions {
        name: name.clone(),
        version: Some(Version(1)),
        on: Some(on),
        claim: false,
        lease: Some(Duration::from_secs(5)),
        stale: false,
        from_tier: false,
        output: Some(output),
        range: Some(Range { offset: 0, length: 10 }),
        request: new_id(),
        observer: Some(observer),
    };
    let _: Loaded = Client::load(&client, options).await?;
    Client::load(&client, LoadOptions::new(name)).await
}

fn outputs(output: &Output) -> Output {
    match output.clone() {
        Output::File { path, force, link } => Output::File { path, force: !force, link: !link },
        Output::Stream(stream) => {
            let _: &Arc<Mutex<dyn Write + Send>> = &stream;
            Output::stream(io::stdout())
        }
    }
}

/// Checks that each call can be spawned as a task.
fn tasks(client: &Client, name: &Name, on: NodeName, output: Output, observer: &Observer) {
    spawned(saves(client.clone(), name.clone(), observer.clone()));
    spawned(loads(client.clone(), name.clone(), on, output, observer.clone()));
}

fn faults(fault: Fault, path: &Path, error: &io::Error) -> Fault {
    let _: (String, u8, Option<&str>) = (Fault::code(&fault), Fault::exit(&fault), Fault::hint(&fault));
    let _: (bool, Outcome) = (Fault::retryable(&fault), Fault::outcome(&fault));
    let _: String = Cause(error).to_string();
    match fault {
        Fault::Request(error) => Fault::from(Error::clone(&error)),
        Fault::File(FileFault { message, hint, outcome }) => {
            let _: [FileFault; 2] = [FileFault::new("read", path, error), FileFault::other("why")];
            Fault::from(FileFault::hint(FileFault { message, hint, outcome }, "try again"))
        }
    }
}

fn spools(dir: &Path, incarnation: Incarnation) -> io::Result<Option<Spool>> {
    let spool: Option<Spool> = Spool::recognise(dir, incarnation)?;
    let _: Option<(&Path, Incarnation)> = spool.as_ref().map(|spool| (Spool::dir(spool), Spool::incarnation(spool)));
    Ok(spool)
}

fn source_files(path: &Path) -> Result<(), Fault> {
    let source: SourceFile = SourceFile::open(path)?;
    let _: (&Path, u64) = (SourceFile::path(&source), SourceFile::size(&source));
    let _: io::Result<bool> = SourceFile::unchanged(&source);
    let _: usize = BUFFER_BYTES;
    Ok(())
}

fn trees(root: &Path, file: &mut File, folder: &OwnedFd) -> Result<(), Fault> {
    let report: &mut Report<'_> = &mut |bytes: u64| if bytes > 0 { Ok(()) } else { Err(io::ErrorKind::Other.into()) };
    let () = check_unmounted(root).unwrap();
    let () = pack(root, file, Path::new("state.tar"), report)?;
    let () = unpack(file, folder, root)?;
    let () = remove(root).unwrap();
    Ok(())
}

async fn leases(span: Duration) -> io::Result<()> {
    let term: Term = Term::new(Moment::now(), span);
    let _: [Moment; 3] = [Term::renew_at(&term), Term::stop_at(&term), Term::kill_at(&term)];
    let _: (Duration, u32) = (Term::span(&term), RENEWALS);
    let later: Moment = Moment::after(Moment::now(), span);
    let _: Duration = Moment::left(later);
    let alarm: Alarm = Alarm::new()?;
    let () = Alarm::set(&alarm, later)?;
    Alarm::ring(&alarm).await
}

async fn hangups() -> io::Result<()> {
    let mut hangup: Hangup = Hangup::listen()?;
    let () = Hangup::recv(&mut hangup).await;
    Ok(())
}
