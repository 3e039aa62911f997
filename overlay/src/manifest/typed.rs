//! Reads a tree as the types of a spec. The field's type decides what a scalar means, so `1.10` stays a label and `"1400"` is an MTU.

use serde::de::value::StrDeserializer;
use serde::de::{DeserializeSeed, Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};

use super::error::Failure;
use super::shorthand;
use super::tree::{Node, Value};

/// A node, and the name of the struct field that it is in.
#[derive(Clone, Copy)]
pub(super) struct Typed<'a>(pub(super) &'a Node, pub(super) &'a str);

impl<'a> Typed<'a> {
    fn text(self) -> &'a str {
        self.0.text().map_or("", |it| it)
    }

    fn expected(self, what: &str) -> Failure {
        let found = match &self.0.value {
            Value::List(_) => "a list".into(),
            Value::Map(_) => "a mapping".into(),
            _ if self.0.is_null() => "an empty value".into(),
            _ => format!("{:?}", self.text()),
        };
        Failure::custom(format!("expected {what}, not {found}"))
    }

    fn integer(self) -> Option<u64> {
        let mut prefixes = [("0x", 16), ("0o", 8), ("0b", 2), ("", 10)].into_iter();
        prefixes.find_map(|(prefix, radix)| u64::from_str_radix(self.text().strip_prefix(prefix)?, radix).ok())
    }
}

macro_rules! integers {
    ($($method:ident $visit:ident $type:ty;)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
            let number = self.integer().ok_or_else(|| self.expected("a whole number"))?;
            visitor.$visit(number.try_into().map_err(|_| self.expected(&format!("at most {}", <$type>::MAX)))?)
        }
    )+};
}

impl<'de> Deserializer<'de> for Typed<'_> {
    type Error = Failure;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
        match (&self.0.value, self.integer(), self.text().to_ascii_lowercase().parse()) {
            _ if self.0.is_null() => visitor.visit_unit(),
            (Value::List(_), ..) => self.deserialize_seq(visitor),
            (Value::Map(_), ..) => self.deserialize_map(visitor),
            (Value::Plain(_), Some(number), _) => visitor.visit_u64(number),
            (Value::Plain(_), _, Ok(truth)) => visitor.visit_bool(truth),
            _ => self.deserialize_str(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
        match &*self.text().to_ascii_lowercase() {
            "true" | "yes" | "on" => visitor.visit_bool(true),
            "false" | "no" | "off" => visitor.visit_bool(false),
            _ => Err(self.expected("true or false")),
        }
    }

    integers! {
        deserialize_u8 visit_u8 u8;
        deserialize_u16 visit_u16 u16;
        deserialize_u32 visit_u32 u32;
        deserialize_u64 visit_u64 u64;
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
        match self.0.text() {
            _ if self.1 == "description" && self.0.is_null() => visitor.visit_str(""),
            Some(text) => visitor.visit_str(&shorthand::text(self.1, text)),
            None => Err(self.expected("a single value")),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
        if self.0.is_null() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Failure> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
        let items = self.0.items().iter().enumerate();
        let items = items.flat_map(|(index, it)| shorthand::items(self.1, it).into_iter().map(move |it| (index, it)));
        visitor.visit_seq(Items(Vec::from_iter(items).iter(), self.1))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
        self.deserialize_struct("", &[], visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Failure> {
        match self.0.entries().or(self.0.is_null().then_some(&[])) {
            Some(entries) => visitor.visit_map(Entries {
                entries,
                is_struct: !fields.is_empty(),
            }),
            None if fields.is_empty() => Err(self.expected("a mapping")),
            None => Err(self.expected(&format!("a mapping with keys among {}", fields.join(", ")))),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Failure> {
        let variant = variants.iter().find(|it| it.eq_ignore_ascii_case(self.text()));
        visitor.visit_enum(StrDeserializer::new(
            variant.ok_or_else(|| self.expected(&format!("one of {}", variants.join(", "))))?,
        ))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any!(i8 i16 i32 i64 f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct);
}

struct Items<'a>(std::slice::Iter<'a, (usize, Node)>, &'a str);

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Failure;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Failure> {
        let Some((index, item)) = self.0.next() else {
            return Ok(None);
        };
        seed.deserialize(Typed(item, self.1))
            .map(Some)
            .map_err(|it| it.within(&format!("[{index}]"), item.line))
    }
}

struct Entries<'a> {
    entries: &'a [(Node, Node)],
    is_struct: bool,
}

impl<'de> MapAccess<'de> for Entries<'_> {
    type Error = Failure;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Failure> {
        let Some(key) = self.entries.first().map(|(key, _)| Typed(key, "")) else {
            return Ok(None);
        };
        seed.deserialize(key)
            .map(Some)
            .map_err(|it| it.within(key.text(), key.0.line))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Failure> {
        let (key, value) = self
            .entries
            .split_off_first()
            .ok_or_else(|| Failure::custom("a value without a key"))?;
        let (name, line) = (
            Typed(key, "").text(),
            if value.is_null() { key.line } else { value.line },
        );
        seed.deserialize(Typed(value, if self.is_struct { name } else { "" }))
            .map_err(|it| it.within(name, line))
    }
}
