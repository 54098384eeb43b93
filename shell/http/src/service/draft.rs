//! Request bodies that are built field by field, from a form or a request to RabbitMQ's API.
//!
//! The compiler checks that each field belongs to the body. The values stay JSON, so that the
//! handler validates them, and reports the same errors as to any other client.

use super::Untyped;
use packhorse_api::routing::ExchangeArguments;
use packhorse_api::settings::Settings;
use packhorse_model::PolicySetting;
use serde::Serialize;
use serde_json::Value;
use std::marker::PhantomData;

/// Returns the [`Field`] for `Type.field`. It does not compile unless the type has that field.
macro_rules! body_field {
    ($body:ident.$field:ident) => {
        $crate::service::Field::<$body>::unchecked(packhorse_api::field!($body.$field))
    };
}
pub(crate) use body_field;

/// A field of the request body `B`.
pub(crate) struct Field<B> {
    name: &'static str,
    body: PhantomData<fn(B)>,
}

impl<B> Clone for Field<B> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<B> Copy for Field<B> {}

impl<B> Field<B> {
    /// Trusts the caller that `B` has this field. Prefer [`body_field!`], which checks it.
    pub(crate) const fn unchecked(name: &'static str) -> Self {
        Field {
            name,
            body: PhantomData,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        self.name
    }
}

impl Field<ExchangeArguments> {
    pub(crate) const EXCHANGE_KIND: Self = Field::unchecked(ExchangeArguments::KIND_FIELD);
}

impl Field<Settings> {
    pub(crate) const fn of_setting(setting: &PolicySetting) -> Self {
        Field::unchecked(setting.name)
    }

    /// Finds a queue's setting. Call it in a constant, so that an unknown name fails the build.
    pub(crate) const fn setting(name: &str) -> Self {
        let mut remaining = PolicySetting::ALL;
        while let [setting, rest @ ..] = remaining {
            // A `const fn` cannot compare strings with `==`.
            if setting.name.eq_ignore_ascii_case(name) {
                return Field::of_setting(setting);
            }
            remaining = rest;
        }
        panic!("no queue setting has this name");
    }
}

/// Some fields of the request body `B`, with values that have not been validated.
pub(crate) struct Draft<B> {
    json: Value,
    body: PhantomData<fn(B)>,
}

impl<B> Clone for Draft<B> {
    fn clone(&self) -> Self {
        Draft::from_json(self.json.clone())
    }
}

impl<B: Serialize> Draft<B> {
    pub(crate) fn of(body: &B) -> Self {
        Draft::from_json(packhorse_api::to_json(body))
    }
}

impl<B> Draft<B> {
    /// Begins a draft that stands for no body at all, until a field is set.
    pub(crate) fn empty() -> Self {
        Draft::from_json(Value::Null)
    }

    fn from_json(json: Value) -> Self {
        Draft {
            json,
            body: PhantomData,
        }
    }

    /// Returns null for a field that is not set.
    pub(crate) fn get(&self, field: Field<B>) -> &Value {
        &self.json[field.name]
    }

    pub(crate) fn set(&mut self, field: Field<B>, value: impl Into<Value>) {
        self.json[field.name] = value.into();
    }

    pub(crate) fn with(mut self, field: Field<B>, value: impl Into<Value>) -> Self {
        self.set(field, value);
        self
    }

    /// Forgets the type of the body, for code that handles many routes alike.
    pub(crate) fn untyped(self) -> Draft<Untyped> {
        Draft::from_json(self.json)
    }

    pub(super) fn encode(&self) -> String {
        if self.json.is_null() {
            String::new()
        } else {
            self.json.to_string()
        }
    }
}
