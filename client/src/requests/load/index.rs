//! Fetches the index of an image, without the rest of it.

use cairn_store::digest::BlockTable;
use cairn_store::name::Name;
use cairn_store::segment::Kind;
use rangemap::RangeSet;

use super::LoadOptions;
use crate::connection::Client;
use crate::files::replaced::Replaced;
use crate::files::tree::image::Index;
use crate::protocol::api::Loaded;
use crate::requests::deliver::InPlace;
use crate::requests::fetch::{ChangeFetch, Wanted};

impl Client {
    /// Returns the index of a name's newest version, if that is an image and can be read. The index is valid, but is not
    /// verified against the digest. `output` is left as it is.
    #[doc(hidden)]
    pub async fn newest_index(&self, name: &Name, output: &InPlace) -> Option<Index> {
        let request = self.new_request();
        let options = LoadOptions { request, ..LoadOptions::new(name.clone()) };
        let loaded = self.load_in_place(options, &Replaced::default(), output).await.ok();
        let Loaded { copy, size, digest, data, .. } = loaded.filter(|loaded| loaded.kind == Kind::Tree)?;
        let (wanted, nothing) = (Wanted { request, copy, size, digest }, BlockTable::of(&[]));
        let (mut fetch, _) =
            ChangeFetch::open(self.connector(), &data, wanted, &nothing, self.timeout()).await.ok()?;
        let index = fetch.index(&[], RangeSet::new(), size).await;
        fetch.end().await;
        index.ok()
    }
}
