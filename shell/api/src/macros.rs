//! The macros that declare keywords, responses and pages, and the one that names a field.

/// Returns the JSON name of a field, for code that keeps a body as JSON in order to pass on what it
/// does not know. It does not compile unless the type has the field, which must not be renamed by
/// an attribute.
#[macro_export]
macro_rules! field {
    ($($type:ident)::+.$field:ident) => {{
        const _: usize = ::std::mem::offset_of!($($type)::+, $field);
        stringify!($field)
    }};
}

/// Implements [`Merge`](crate::merge::Merge) with a [`Rule`](crate::merge::Rule) for every field.
macro_rules! merge_rules {
    ($type:ident { $($rule:ident $(($inner:ident))? : $($field:ident),+;)+ }) => {
        // The pattern is exhaustive, so a field without a rule does not compile.
        const _: fn(&$type) = |$type { $($($field: _,)+)+ }| ();

        impl $crate::merge::Merge for $type {
            const RULES: $crate::merge::Rules =
                merge_rules!(@list $([$rule $(($inner))?]: $($field),+;)+);
        }
    };
    (@list $($rule:tt: $($field:ident),+;)+) => {
        $crate::merge::Rules(&[$($((stringify!($field), merge_rules!(@rule $rule)),)+)+])
    };
    (@rule [$rule:ident $(($inner:ident))?]) => {
        $crate::merge::Rule::$rule $((<$inner as $crate::merge::Merge>::RULES))?
    };
}

/// Declares an enum that is a string in JSON. The variant `Unknown` keeps a word of a newer broker,
/// and is not in the schema.
macro_rules! keywords {
    (#[doc = $doc:literal] pub enum $name:ident { $($(#[$meta:meta])* $variant:ident = $word:literal,)+ }) => {
        #[doc = $doc]
        #[derive(Clone, PartialEq)]
        pub enum $name {
            $($(#[$meta])* $variant,)+
            /// A word that this version does not know.
            Unknown(String),
        }

        impl $name {
            pub fn as_str(&self) -> &str {
                match self {
                    $($name::$variant => $word,)+
                    $name::Unknown(word) => word,
                }
            }
        }

        impl From<&str> for $name {
            fn from(word: &str) -> $name {
                match word {
                    $($word => $name::$variant,)+
                    _ => $name::Unknown(word.into()),
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<$name, D::Error> {
                Ok(String::deserialize(deserializer)?.as_str().into())
            }
        }

        #[cfg(feature = "schema")]
        impl utoipa::ToSchema for $name {}

        #[cfg(feature = "schema")]
        impl utoipa::PartialSchema for $name {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                let schema = utoipa::openapi::ObjectBuilder::new().schema_type(utoipa::openapi::Type::String);
                schema.description(Some($doc.trim())).enum_values(Some(vec![$($word),+])).into()
            }
        }
    };
}

/// Implements [`Response`](crate::Response).
macro_rules! responses {
    ($($type:ty),+) => {$(
        impl crate::Response for $type {
            #[inline(never)]
            fn from_json(json: &serde_json::Value) -> serde_json::Result<Self> {
                Self::deserialize(json)
            }
        }
    )+};
}

/// Implements [`Page`](crate::Page), given the field with the items and their type.
macro_rules! pages {
    ($($page:ident.$items:ident: $item:ty),+) => {$(
        impl crate::Page for $page {
            type Item = $item;

            fn next(&self) -> Option<&str> {
                self.next.as_deref()
            }

            fn into_items(self) -> Vec<$item> {
                self.$items
            }
        }
    )+};
}
