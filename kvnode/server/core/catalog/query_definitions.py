"""Parses and validates the definitions of prepared queries, as Consul does."""

from kvnode.common import limits
from kvnode.common.gocompat.go_json import JsonFields, load
from kvnode.common.gocompat.go_text import parse_duration_ns
from kvnode.server.core.catalog.errors import InvalidDefinition, RejectedDefinition
from kvnode.server.core.catalog.field_rules import QUERY, FieldChecker
from kvnode.server.core.catalog.prepared_queries import NAME_CHARACTERS_MAX, TEMPLATE, PreparedQuery


def read_query(body: bytes) -> PreparedQuery:
    """Parse the body of a request that defines a query. The ID is empty if the body has none.

    Raises:
        InvalidDefinition: The body is malformed or exceeds a limit.
    """
    try:
        document = load(body)
        FieldChecker().check(document, QUERY)
        parsed = JsonFields(document, "", "structs.PreparedQuery")
        template = _nested_object(parsed, "Template", "QueryTemplateOptions")
        service = _nested_object(parsed, "Service", "ServiceQuery")
        failover = _nested_object(service, "Failover", "QueryDatacenterOptions")
        definition = {
            "Name": parsed.text("Name"),
            "Session": parsed.text("Session"),
            "Token": parsed.text("Token"),
            "Template": {
                "Type": template.text("Type"),
                "Regexp": template.text("Regexp"),
                "RemoveEmptyTags": template.boolean("RemoveEmptyTags"),
            },
            "Service": {
                "Service": service.text("Service"),
                "Failover": {
                    "NearestN": failover.integer("NearestN"),
                    "Datacenters": _string_list(failover, "Datacenters"),
                },
                "OnlyPassing": service.boolean("OnlyPassing"),
                "IgnoreCheckIDs": _string_list(service, "IgnoreCheckIDs"),
                "Near": service.text("Near"),
                "Tags": _string_list(service, "Tags"),
                "NodeMeta": _pairs(service, "NodeMeta"),
                "ServiceMeta": _pairs(service, "ServiceMeta"),
                "Connect": service.boolean("Connect"),
            },
            "DNS": {"TTL": _nested_object(parsed, "DNS", "QueryDNSOptions").text("TTL")},
        }
        query = PreparedQuery(parsed.text("ID"), definition)
        limits.QUERY_SIZE.check(len(query.document()))
    except ValueError as error:
        raise InvalidDefinition(f"Request decode failed: {error}") from error
    return query


def _nested_object(members: JsonFields, name: str, kind: str) -> JsonFields:
    FieldChecker().check(members.get(name), QUERY)
    return JsonFields(members.get(name), f".{name}", f"structs.{kind}")


def _string_list(members: JsonFields, name: str) -> list[str] | None:
    given = members.typed(name, list, "[]string")
    if given is None:
        return None
    limits.QUERY_LIST.check(len(given))
    return list(members.texts(name, "string"))


def _pairs(members: JsonFields, name: str) -> dict[str, str] | None:
    given = members.typed(name, dict, "map[string]string")
    if given is None:
        return None
    limits.QUERY_LIST.check(len(given))
    return {
        key: JsonFields({key: text}, f".{name}", "").text(key)
        for key, text in sorted(given.items())
    }


def check_query(query: PreparedQuery) -> None:
    """Validate a query on its own, without comparing it with stored queries.

    Raises:
        InvalidDefinition: The query is invalid.
    """
    problem = _problem(query)
    if problem:
        raise RejectedDefinition(f"Invalid prepared query: {problem}")


def check_template(query: PreparedQuery) -> None:
    """Validate a query's template, if it has one, and raise ``InvalidDefinition`` if it is invalid."""
    template = query.definition["Template"]["Type"]
    if template not in ("", TEMPLATE):
        raise RejectedDefinition(f"failed compiling template: Bad Template.Type '{template}'")
    try:
        query.check_template()
    except ValueError as error:
        raise RejectedDefinition(f"failed compiling template: {error}") from error


def _problem(query: PreparedQuery) -> str:
    service, ttl = query.definition["Service"], query.definition["DNS"]["TTL"]
    if not query.has_name and not query.definition["Session"]:
        return "Must be bound to a session"
    if len(query.name) > NAME_CHARACTERS_MAX or "\0" in query.name:
        return f"Bad Name, must have at most {NAME_CHARACTERS_MAX} characters, none of them NUL"
    if not service["Service"]:
        return "Must provide a Service name to query"
    if service["Failover"]["NearestN"] < 0:
        return f"Bad NearestN '{service['Failover']['NearestN']}', must be >= 0"
    try:
        if ttl and parse_duration_ns(ttl) < 0:
            return f"DNS TTL '{parse_duration_ns(ttl)}', must be >=0"
    except ValueError as error:
        return f"Bad DNS TTL '{ttl}': {error}"
    return ""
