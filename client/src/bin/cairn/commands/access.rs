//! `cairn key`, `cairn access` and `cairn node invite`

pub(crate) mod args;

use std::io::{self, IsTerminal};
use std::net::SocketAddr;

use cairn_client_files::writers;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::confirm::{ask_user, is_possible};
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use cairn_store::access::Rights;
use rustix::fs::{FileType, Mode, fchmod, fstat};

use crate::commands::access::args::{
    AccessCommand, CloseArgs, InviteArgs, KeyCommand, KeyNewArgs, KeyRenewArgs, KeyRmArgs,
};

/// Number of nodes whose addresses an invitation contains.
const INVITATION_SEEDS: usize = 3;

pub(crate) async fn key(client: &Client, command: KeyCommand, output: &Output) -> Result<u8, Report> {
    match command {
        KeyCommand::New(KeyNewArgs { name, on, may, span }) => {
            let rights = Rights { may: may.into_iter().collect(), on: on.into_iter().collect() };
            rights.check().map_err(|rule| Report::invalid(rule, "see `cairn key new --help`"))?;
            protect_stdout()?;
            let (key, info) = client.add_key(name, rights, span).await?;
            output.print(&views::NewKey::new(key.to_line(), &info))?;
        }
        KeyCommand::Renew(KeyRenewArgs { name, span, grace }) => {
            protect_stdout()?;
            let (key, info) = client.renew_key(name, span, grace).await?;
            output.print(&views::NewKey::new(key.to_line(), &info))?;
        }
        KeyCommand::Ls => output.print(&views::Keys::new(&client.access().await?))?,
        KeyCommand::Rm(KeyRmArgs { name }) => {
            client.remove_key(name.clone()).await?;
            output.print(&views::RemovedKey { name, removed: true })?;
            if matches!(client.is_closed().await, Ok(false)) {
                output.note("warning: the cluster is open, so its holder needs no key; see `cairn access close`");
            }
        }
    }
    Ok(0)
}

pub(crate) async fn invite(client: &Client, args: InviteArgs, output: &Output) -> Result<u8, Report> {
    protect_stdout()?;
    let (mut key, info) = client.invite(args.span).await?;
    key.endpoints.truncate(INVITATION_SEEDS);
    output.note(format!("Run this on one new machine, within {}:", humantime::format_duration(args.span)));
    output.print(&views::Invitation::new(key.to_token(), &info, io::stdout().is_terminal()))?;
    if !io::stdout().is_terminal() {
        output.note("Without a configuration file, run `cairnd up --token TOKEN` instead.");
    }
    output.note("With a package, run `cairn-setup join --token TOKEN` instead.");
    let is_loopback = |endpoint: &String| endpoint.parse().is_ok_and(|at: SocketAddr| at.ip().is_loopback());
    if key.endpoints.iter().all(is_loopback) {
        output.note("warning: the nodes listen on loopback, which other machines cannot reach; see docs/install.md");
    }
    Ok(0)
}

pub(crate) async fn access(client: &Client, command: AccessCommand, output: &Output) -> Result<u8, Report> {
    let access = match command {
        AccessCommand::Status => client.access().await?,
        AccessCommand::Rotate => client.rotate().await?,
        AccessCommand::Close(CloseArgs { yes }) => {
            if !yes {
                confirm_close(&views::Access::new(&client.access().await?)).await?;
            }
            client.close().await?
        }
    };
    output.print(&views::Access::new(&access))?;
    Ok(0)
}

/// Asks for confirmation if closing the cluster may lock a client out.
async fn confirm_close(access: &views::Access) -> Result<(), Report> {
    let Some(risk) = access.risk_of_closing() else { return Ok(()) };
    if is_possible() {
        return ask_user(format!("{risk}. Close the cluster permanently?")).await;
    }
    let hint = "give each client a key, or pass --yes to lock it out; see `cairn access status`";
    Err(Report::invalid(format!("the cluster was not closed: {risk}"), hint))
}

/// Takes access away from other users if the output goes to a file, which the shell has created with the umask.
fn protect_stdout() -> Result<(), Report> {
    let stdout = io::stdout();
    if let Ok(about) = fstat(&stdout)
        && FileType::from_raw_mode(about.st_mode).is_file()
        && about.st_mode & 0o026 != 0
    {
        // If this fails, the key's first use reports the file's mode.
        let _ = fchmod(&stdout, Mode::RUSR | Mode::WUSR);
        // The new mode does not affect a process that was quicker.
        if writers::is_open_elsewhere(&stdout) {
            let message = "another process has the output file open, and could read the secret";
            return Err(Report::invalid(message, "write it to a new file, after `umask 077`"));
        }
    }
    Ok(())
}
