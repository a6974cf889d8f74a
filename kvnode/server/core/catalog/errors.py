"""The errors for definitions of nodes, services, checks and prepared queries. The messages are Consul's."""

from kvnode.errors import BadRequest


class InvalidDefinition(BadRequest):
    """A definition is malformed, exceeds a limit or has an unsupported field."""


class RejectedDefinition(InvalidDefinition):
    """A well-formed definition breaks a rule of the catalog, for example because it names no node."""
