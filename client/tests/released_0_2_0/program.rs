//! The program. It calls each function by its full name, and states the type of each result.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::io;
use std::num::ParseIntError;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use cairn_client::{
    Ack, Archive, Change, ClaimOptions, Claimed, Client, Digest, Epoch, Error, ErrorKind, Event, Kind, LoadOptions,
    Loaded, SaveOptions, Saved, Segment, SegmentSummary, Source, Update, Version, VersionInfo, Watch,
};

fn sent<T: Debug + Send + 'static>() {}
fn shared<T: Clone + Debug + Send + Sync + 'static>() {}
fn options<T: Clone + Debug + Default + Send + Sync + 'static>() {}
fn value<T: Clone + Debug + Eq + Send + Sync + 'static>() {}
fn copied<T: Copy + Debug + Eq + Send + Sync + 'static>() {}
fn number<T: Copy + Ord + Hash + Display + FromStr<Err = ParseIntError>>() {}
fn hashed<T: Hash>() {}
fn shown<T: Display>() {}
fn error<T: std::error::Error + Send + Sync + 'static>() {}
/// Requires that `tokio::spawn` accepts the future.
fn spawned<T: Future + Send + 'static>(_: T) {}

fn traits() {
    sent::<(Source, Watch)>();
    shared::<Client>();
    options::<(SaveOptions, LoadOptions, ClaimOptions)>();
    value::<(Saved, Loaded, Claimed, Segment, SegmentSummary, VersionInfo, Update, Event, Error)>();
    copied::<(Ack, Archive, Change, Digest, Epoch, ErrorKind, Kind, Version)>();
    number::<Version>();
    number::<Epoch>();
    hashed::<ErrorKind>();
    shown::<Digest>();
    error::<Error>();
}

const VERSION: Version = Version::new(1);
const EPOCH: Epoch = Epoch::new(1);
const NUMBERS: [u64; 2] = [Version::get(VERSION), Epoch::get(EPOCH)];

fn clients() {
    let client: Client = Client::new(["127.0.0.1:7420"]);
    let _: Client = Client::new(vec![String::from("unix:/run/cairn.sock")]);
    let _: Client = Client::with_key(&client, "web.key");
    let _: Client = Client::with_key(&client, PathBuf::from("web.key"));
    let _: Client = Client::with_timeout(&client, Duration::from_secs(5));
    spawned(saves(Client::from_env()));
    spawned(loads(client.clone()));
    spawned(claims(client.clone()));
    spawned(segments(client.clone()));
    spawned(watches(client));
}

fn save_options() -> SaveOptions {
    let mut options: SaveOptions = SaveOptions::new();
    for ack in [Ack::All, Ack::Quorum, Ack::One, Ack::Local, Ack::Global] {
        options = SaveOptions::ack(options, ack);
    }
    for archive in [Archive::Never, Archive::Background, Archive::Always, Archive::Every(5_u32)] {
        options = SaveOptions::archive(options, archive);
    }
    options = SaveOptions::replicas(options, 2_u8);
    options = SaveOptions::keep(options, 3_u32);
    options = SaveOptions::epoch(options, EPOCH);
    options = SaveOptions::if_version(options, VERSION);
    options = SaveOptions::if_new(options);
    options = SaveOptions::label(options, "step", 100.to_string());
    options = SaveOptions::label(options, String::from("app"), "bank");
    options = SaveOptions::pin(options);
    options = SaveOptions::upload(options);
    options = SaveOptions::request_id(options, "step-100");
    options = SaveOptions::exclude(options, "*.tmp");
    SaveOptions::dereference(options)
}

async fn saves(client: Client) -> Result<(), Error> {
    let _: [Source; 3] = [Source::bytes("text"), Source::bytes(vec![1_u8]), Source::reader(io::empty())];
    let _: [Source; 3] = [Source::moved_file("state"), Path::new("state").into(), PathBuf::from("state").into()];
    let _: Saved = Client::save(&client, "app", "state").await?;
    let saved: Saved = Client::save_with(&client, "app", Source::bytes([1_u8]), save_options()).await?;
    let _: (Version, Epoch, u64) = (Saved::version(&saved), Saved::epoch(&saved), Saved::size(&saved));
    let _: (Vec<&str>, &[String]) = (Saved::replicas(&saved), Saved::warnings(&saved));
    let _: [bool; 2] = [Saved::is_degraded(&saved), Saved::is_archived(&saved)];
    let digest: Digest = Saved::digest(&saved);
    let _: &[u8; 32] = Digest::as_bytes(&digest);
    Ok(())
}

async fn loads(client: Client) -> Result<(), Error> {
    let mut options: LoadOptions = LoadOptions::new();
    options = LoadOptions::version(options, VERSION);
    options = LoadOptions::claim(options);
    options = LoadOptions::lease(options, Duration::from_secs(10));
    options = LoadOptions::overwrite(options);
    options = LoadOptions::stale(options);
    options = LoadOptions::file_owner(options, "postgres:postgres");
    let _: Loaded = Client::load_with(&client, "app", PathBuf::from("state"), options.clone()).await?;
    let _: (Loaded, Vec<u8>) = Client::load_bytes(&client, "app", options.clone()).await?;
    let _: Loaded = Client::load_to_writer(&client, "app", io::sink(), options).await?;
    let loaded: Loaded = Client::load(&client, "app", "state").await?;
    let _: (Version, Epoch, Kind) = (Loaded::version(&loaded), Loaded::epoch(&loaded), Loaded::kind(&loaded));
    let _: (u64, Digest, Option<&str>) = (Loaded::size(&loaded), Loaded::digest(&loaded), Loaded::owner(&loaded));
    Ok(())
}

async fn claims(client: Client) -> Result<(), Error> {
    let mut options: ClaimOptions = ClaimOptions::new();
    options = ClaimOptions::lease(options, Duration::from_secs(10));
    options = ClaimOptions::if_epoch(options, EPOCH);
    for kind in [Kind::File, Kind::Tree] {
        options = ClaimOptions::create(options, kind);
    }
    let _: Claimed = Client::claim_with(&client, "app", options).await?;
    let claimed: Claimed = Client::claim(&client, "app").await?;
    let _: (&str, Epoch) = (Claimed::owner(&claimed), Claimed::epoch(&claimed));
    let _: (Option<Version>, Option<Duration>) = (Claimed::head(&claimed), Claimed::lease(&claimed));
    let _: Duration = Client::renew(&client, "app", EPOCH).await?;
    Client::release(&client, "app", EPOCH).await
}

async fn segments(client: Client) -> Result<(), Error> {
    let _: Vec<SegmentSummary> = Client::list(&client, "app/").await?;
    let segment: Segment = Client::show(&client, "app").await?;
    let _: (&SegmentSummary, &[VersionInfo]) = (Segment::summary(&segment), Segment::versions(&segment));
    let _: &BTreeMap<String, String> = Segment::labels(&segment);
    let _: (Option<Duration>, u64) = (Segment::lease_remaining(&segment), Segment::revision(&segment));
    let () = Client::pin(&client, "app", VERSION).await?;
    let () = Client::unpin(&client, "app", VERSION).await?;
    let () = Client::remove_version(&client, "app", VERSION).await?;
    Client::remove(&client, "app").await
}

fn summary(summary: &SegmentSummary) {
    let _: (&str, Kind) = (SegmentSummary::name(summary), SegmentSummary::kind(summary));
    let _: (Option<&str>, Epoch) = (SegmentSummary::owner(summary), SegmentSummary::epoch(summary));
    let _: (Option<Version>, Option<u64>) = (SegmentSummary::head(summary), SegmentSummary::size(summary));
    let _: (SystemTime, bool) = (SegmentSummary::modified(summary), SegmentSummary::is_under_replicated(summary));
}

fn version(info: &VersionInfo) {
    let _: (Version, u64, Digest) = (VersionInfo::version(info), VersionInfo::size(info), VersionInfo::digest(info));
    let _: (SystemTime, bool) = (VersionInfo::created(info), VersionInfo::is_pinned(info));
    let _: Vec<&str> = VersionInfo::holders(info);
}

async fn watches(client: Client) -> Result<Option<Event>, Error> {
    let _: Watch = Client::watch_from(&client, "app/", 7_u64)?;
    let mut watch: Watch = Client::watch(&client, "app/").await?;
    let update: Update = Watch::next(&mut watch).await?;
    let _: bool = update == Update::Gap;
    Ok(if let Update::Event(event) = update { Some(event) } else { None })
}

fn event(event: &Event) -> bool {
    let _: (&str, Option<Version>, Epoch) = (Event::name(event), Event::version(event), Event::epoch(event));
    let _: (Option<&str>, u64, SystemTime) = (Event::owner(event), Event::revision(event), Event::time(event));
    matches!(
        Event::change(event),
        Change::Created
            | Change::Version
            | Change::Owner
            | Change::Copies
            | Change::Pinned
            | Change::Unpinned
            | Change::Removed
            | Change::LeaseExpired
    )
}

fn failure(error: &Error) -> bool {
    let _: Option<&str> = Error::hint(error);
    let _: [bool; 2] = [Error::is_retryable(error), Error::may_have_taken_effect(error)];
    matches!(
        Error::kind(error),
        ErrorKind::Invalid
            | ErrorKind::NotFound
            | ErrorKind::Conflict
            | ErrorKind::Unavailable
            | ErrorKind::Corrupt
            | ErrorKind::Durability
            | ErrorKind::Denied
            | ErrorKind::Io
            | ErrorKind::Internal
    )
}
