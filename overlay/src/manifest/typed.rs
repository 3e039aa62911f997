//! Deserializes a syntax tree into the spec types. The target field's type decides how a scalar is read: `1.10` is a
//! string in a label, and `"1400"` is a number in `mtu`.

use serde::de::value::StrDeserializer;
use serde::de::{DeserializeSeed, Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};

use super::error::Failure;
use super::tree::{Node, Value};
use super::{shorthand, switches};
use crate::types::quantity::{Unit, boolean};

/// Maximum number of items in a list, after ranges are expanded.
const ITEMS_MAX: usize = 65_536;

#[derive(Clone, Copy)]
pub(super) struct Typed<'a> {
    node: &'a Node,
    /// The struct field that the node is in.
    field: &'a str,
    parent_field: &'a str,
    /// The document's domain.
    domain: &'a str,
}

impl<'a> Typed<'a> {
    pub(super) fn new(node: &'a Node, domain: &'a str) -> Self {
        Self {
            node,
            field: "",
            parent_field: "",
            domain,
        }
    }

    /// Whether the node is in a function's configuration, whose types are declared only in the function's manifest.
    fn is_setting(self) -> bool {
        matches!(self.field, "config" | "default")
    }

    fn text(self) -> &'a str {
        self.node.text().map_or("", |it| it)
    }

    fn expected(self, what: &str) -> Failure {
        let found = match &self.node.value {
            Value::List(_) => "a list".into(),
            Value::Map(_) => "a mapping".into(),
            _ if self.node.is_null() => "an empty value".into(),
            _ => format!("{:?}", self.text()),
        };
        Failure::custom(format!("expected {what}, not {found}"))
    }

    fn integer(self) -> Option<u64> {
        let mut prefixes = [("0x", 16), ("0o", 8), ("0b", 2), ("", 10)].into_iter();
        let number =
            prefixes.find_map(|(prefix, radix)| u64::from_str_radix(self.text().strip_prefix(prefix)?, radix).ok());
        // In a function's configuration, only canonical decimals are numbers, because 007 may be meant as a string.
        number.filter(|it| !self.is_setting() || it.to_string() == self.text())
    }
}

macro_rules! integers {
    ($($method:ident $visit:ident $type:ty;)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
            let number: Option<u64> = self.text().parse().ok().or_else(|| Unit::of(self.field).parse(self.text()));
            let number = number.ok_or_else(|| self.expected(Unit::of(self.field).example()))?;
            visitor.$visit(number.try_into().map_err(|_| self.expected(&format!("at most {}", <$type>::MAX)))?)
        }
    )+};
}

impl<'de> Deserializer<'de> for Typed<'_> {
    type Error = Failure;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
        match (
            &self.node.value,
            self.integer(),
            self.text().to_ascii_lowercase().parse(),
        ) {
            _ if self.node.is_null() => visitor.visit_unit(),
            (Value::List(_), ..) => self.deserialize_seq(visitor),
            (Value::Map(_), ..) => self.deserialize_map(visitor),
            (Value::Plain(_), Some(number), _) => visitor.visit_u64(number),
            (Value::Plain(_), _, Ok(truth)) => visitor.visit_bool(truth),
            _ => self.deserialize_str(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
        visitor.visit_bool(boolean(self.text()).ok_or_else(|| self.expected("true or false"))?)
    }

    integers! {
        deserialize_u8 visit_u8 u8;
        deserialize_u16 visit_u16 u16;
        deserialize_u32 visit_u32 u32;
        deserialize_u64 visit_u64 u64;
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
        match self.node.text() {
            _ if self.field == "description" && self.node.is_null() => visitor.visit_str(""),
            Some(text) => visitor.visit_str(&shorthand::text(self.field, self.domain, text).map_err(Failure::custom)?),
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
        if switches::is_unset(self.field, self.node, self.parent_field != "appliance") {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Failure> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
        let mut items = Vec::new();
        for (index, item) in self.node.items().iter().enumerate() {
            let expanded = shorthand::items(self.field, item)
                .map_err(|why| Failure::custom(why).within(&format!("[{index}]"), item.line))?;
            items.extend(expanded.into_iter().map(|it| (index, it)));
            if items.len() > ITEMS_MAX {
                return Err(Failure::custom(format!("more than {ITEMS_MAX} items")));
            }
        }
        visitor.visit_seq(Items(items.iter(), self))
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
        let canonical = match switches::enabled_section(self.field, self.node) {
            Some(entries) => Some(shorthand::with_entries(self.node, entries)),
            None => shorthand::mapping(fields, self.node).map_err(Failure::custom)?,
        };
        match canonical
            .as_ref()
            .unwrap_or(self.node)
            .entries()
            .or(self.node.is_null().then_some(&[]))
        {
            Some(entries) => visitor.visit_map(Entries {
                entries,
                is_struct: !fields.is_empty(),
                parent: self,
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
        let variant = variants
            .iter()
            .copied()
            .find(|it| it.eq_ignore_ascii_case(self.text()))
            .or_else(|| switches::variant(variants, self.node));
        visitor.visit_enum(StrDeserializer::new(
            variant.ok_or_else(|| self.expected(&format!("one of {}", variants.join(", "))))?,
        ))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any!(i8 i16 i32 i64 f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct);
}

struct Items<'a>(std::slice::Iter<'a, (usize, Node)>, Typed<'a>);

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Failure;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Failure> {
        let Some((index, item)) = self.0.next() else {
            return Ok(None);
        };
        seed.deserialize(Typed { node: item, ..self.1 })
            .map(Some)
            .map_err(|it| it.within(&format!("[{index}]"), item.line))
    }
}

struct Entries<'a> {
    entries: &'a [(Node, Node)],
    is_struct: bool,
    parent: Typed<'a>,
}

impl<'de> MapAccess<'de> for Entries<'_> {
    type Error = Failure;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Failure> {
        let Some(key) = self.entries.first().map(|(key, _)| Typed::new(key, "")) else {
            return Ok(None);
        };
        seed.deserialize(key)
            .map(Some)
            .map_err(|it| it.within(key.text(), key.node.line))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Failure> {
        let (key, value) = self
            .entries
            .split_off_first()
            .ok_or_else(|| Failure::custom("a value without a key"))?;
        let (name, line) = (
            Typed::new(key, "").text(),
            if value.is_null() { key.line } else { value.line },
        );
        let field = match self.is_struct {
            true => name,
            false if self.parent.is_setting() => self.parent.field,
            false => "",
        };
        seed.deserialize(Typed {
            node: value,
            field,
            parent_field: self.parent.field,
            ..self.parent
        })
        .map_err(|it| it.within(name, line))
    }
}
