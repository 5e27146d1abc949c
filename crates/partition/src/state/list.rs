//! Encoding of lists in checkpoints: their length as a fixed-width number, then the items.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Encodes a collection with a length prefix of type `L`; for `#[serde(with)]`.
pub(crate) struct List<L>(PhantomData<L>);

impl<L: TryFrom<usize> + Serialize> List<L> {
    /// Writes the length, then each item.
    pub(crate) fn serialize<'a, S, C: ?Sized>(
        items: &'a C,
        serializer: S,
    ) -> Result<S::Ok, S::Error>
    where
        S: Serializer,
        &'a C: IntoIterator<Item: Serialize, IntoIter: ExactSizeIterator>,
    {
        let items = items.into_iter();
        let length = L::try_from(items.len());
        let length = length.map_err(|_| serde::ser::Error::custom("a list is too long"))?;
        let mut list = serializer.serialize_tuple(1 + items.len())?;
        list.serialize_element(&length)?;
        for item in items {
            list.serialize_element(&item)?;
        }
        list.end()
    }
}

impl<L> List<L> {
    /// Reads the length, then that many items. Allocates only for items that are present.
    pub(crate) fn deserialize<'de, D, C, T>(deserializer: D) -> Result<C, D::Error>
    where
        D: Deserializer<'de>,
        L: TryInto<usize> + Deserialize<'de>,
        C: Default + Extend<T> + IntoIterator<Item = T>,
        T: Deserialize<'de>,
    {
        deserializer.deserialize_tuple(usize::MAX, Items::<L, C, T>(PhantomData))
    }
}

struct Items<L, C, T>(PhantomData<(L, C, T)>);

impl<'de, L, C, T> Visitor<'de> for Items<L, C, T>
where
    L: TryInto<usize> + Deserialize<'de>,
    C: Default + Extend<T>,
    T: Deserialize<'de>,
{
    type Value = C;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a length-prefixed list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<C, A::Error> {
        let cut = || A::Error::custom("a list is truncated");
        let length: L = items.next_element()?.ok_or_else(cut)?;
        let mut collected = C::default();
        for _ in 0..length.try_into().map_err(|_| cut())? {
            collected.extend([items.next_element()?.ok_or_else(cut)?]);
        }
        Ok(collected)
    }
}
