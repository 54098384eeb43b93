-- Lets a node read the catalog (kind 21) and the subscriptions (kind 32) of another without scanning all definitions.

CREATE INDEX definition_shared ON packhorse.definition (node, kind, key) WHERE kind IN (21, 32);
