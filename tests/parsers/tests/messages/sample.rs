//! Generates sample values of any deserializable type, covering every variant of every enum in it.

use std::collections::BTreeMap;

use serde::de::value::Error;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

/// Number of values generated for each variant of the outermost enum.
const ROUNDS: usize = 400;

type Names = &'static [&'static str];

/// Returns samples of `T`. For each variant of `T` there is one with every option and collection filled, one with all
/// of them empty, and one for each further variant of a nested enum.
pub(crate) fn samples<T: DeserializeOwned>() -> Vec<T> {
    let (mut all, mut variant) = (Vec::new(), 0);
    loop {
        let mut sampler = Sampler { root: variant, ..Sampler::default() };
        let before = all.len();
        for round in 0..ROUNDS {
            let value = sampler.draw(round);
            all.extend(value.filter(|_| round < 2 || sampler.is_new));
        }
        assert!(all.len() > before, "no value of variant {variant}");
        variant += 1;
        if variant >= sampler.roots {
            return all;
        }
    }
}

/// A deserializer that produces synthetic data.
#[derive(Default)]
struct Sampler {
    /// Variant to generate for the outermost enum.
    root: usize,
    /// Number of variants of the outermost enum, or 0 if the type is not an enum.
    roots: usize,
    /// Number of times each enum was visited, by its name and variants.
    met: BTreeMap<(&'static str, Names), usize>,
    round: usize,
    /// Whether the value has a variant that no earlier value had.
    is_new: bool,
    is_inside: bool,
    options: usize,
    number: u8,
}

impl Sampler {
    fn draw<T: DeserializeOwned>(&mut self, round: usize) -> Option<T> {
        (self.round, self.is_new, self.is_inside, self.options, self.number) = (round, false, false, 0, 0);
        T::deserialize(self).ok()
    }

    /// Returns a number from 1 to 120.
    fn next(&mut self) -> u8 {
        self.number = self.number % 120 + 1;
        self.number
    }

    /// Returns the length of variable-length collections in this round: 0 or 1.
    fn length(&self) -> usize {
        (self.round + 1) % 2
    }
}

macro_rules! numbers {
    ($($method:ident $visit:ident,)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            let number = self.next();
            visitor.$visit(number.into())
        })*
    };
}

impl<'de> Deserializer<'de> for &mut Sampler {
    type Error = Error;

    numbers! {
        deserialize_u8 visit_u8, deserialize_u16 visit_u16, deserialize_u32 visit_u32, deserialize_u64 visit_u64,
        deserialize_u128 visit_u128, deserialize_i16 visit_i16, deserialize_i32 visit_i32, deserialize_i64 visit_i64,
        deserialize_i128 visit_i128, deserialize_f32 visit_f32, deserialize_f64 visit_f64, deserialize_char visit_char,
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("bincode does not support self-describing types"))
    }

    fn deserialize_i8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let number = self.next();
        visitor.visit_i16(number.into())
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let number = usize::from(self.next());
        visitor.visit_bool((self.round + number).is_multiple_of(2))
    }

    /// Produces a string that is valid as both a segment name and a node name.
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let number = self.next();
        visitor.visit_string(format!("a{number}"))
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_string(visitor)
    }

    /// Produces the bytes of a UUID.
    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bytes(&[self.next(); 16])
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.options += 1;
        let is_some =
            if self.round < 2 { self.round == 0 } else { (self.round / 2 + self.options).is_multiple_of(2) };
        if is_some { visitor.visit_some(self) } else { visitor.visit_none() }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let left = self.length();
        visitor.visit_seq(Items { sampler: self, left })
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, left: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Items { sampler: self, left })
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        left: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(Items { sampler: self, left })
    }

    /// Produces a map whose key repeats the last number, so that the voter of a membership has an address.
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let left = self.length();
        self.number = self.number.saturating_sub(1);
        visitor.visit_map(Items { sampler: self, left })
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.is_inside = true;
        visitor.visit_seq(Items { sampler: self, left: fields.len() })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let variant = if self.is_inside {
            let met = self.met.entry((name, variants)).or_default();
            *met += 1;
            self.is_new |= *met <= variants.len();
            (*met - 1) % variants.len()
        } else {
            (self.is_inside, self.roots) = (true, variants.len());
            self.root
        };
        visitor.visit_enum(Choice { sampler: self, variant })
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }
}

/// Items of a list, or entries of a map.
struct Items<'a> {
    sampler: &'a mut Sampler,
    left: usize,
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        seed.deserialize(&mut *self.sampler).map(Some)
    }
}

impl<'de> MapAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.sampler)
    }
}

/// A variant of an enum.
struct Choice<'a> {
    sampler: &'a mut Sampler,
    variant: usize,
}

impl<'de, 'a> EnumAccess<'de> for Choice<'a> {
    type Error = Error;
    type Variant = &'a mut Sampler;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, &'a mut Sampler), Error> {
        let variant = u32::try_from(self.variant).map_err(Error::custom)?;
        let chosen: Result<V::Value, Error> = seed.deserialize(variant.into_deserializer());
        Ok((chosen?, self.sampler))
    }
}

impl<'de> VariantAccess<'de> for &mut Sampler {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, left: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Items { sampler: self, left })
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Items { sampler: self, left: fields.len() })
    }
}
