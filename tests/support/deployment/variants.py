"""The chart rendered with each file in ``values/``, and the settings that its nodes get."""

from pathlib import Path
from typing import Any

from kvnode.server.config.loading import load
from tests.support.deployment.charts import CRDS, SUITE, Object, environment, expanded, render, the

SETS = sorted(path.stem for path in (SUITE / "values").glob("*.yaml"))
WITHOUT_APIS = {"no-apis"}


def values_of(name: str) -> str:
    return (SUITE / "values" / f"{name}.yaml").read_text()


def rendered(helm_name: str, name: str) -> list[Object]:
    return render(helm_name, values_of(name), crds=() if name in WITHOUT_APIS else CRDS)


def _files_of(volume: Object, objects: list[Object], stateful: Object) -> dict[str, str] | None:
    """Return the files of a volume that comes from a ConfigMap or the pod's annotations."""
    if "configMap" in volume:
        return dict(the(objects, "ConfigMap", volume["configMap"]["name"])["data"])
    if "downwardAPI" in volume:
        annotations = stateful["spec"]["template"]["metadata"]["annotations"]
        fields = {f"metadata.annotations['{key}']": text for key, text in annotations.items()}
        items = volume["downwardAPI"]["items"]
        return {item["path"]: fields[item["fieldRef"]["fieldPath"]] for item in items}
    return None


def agent_config(objects: list[Object], stateful: Object, pod: str, folder: Path) -> Any:
    """Load a pod's configuration, with its ConfigMaps and annotations written out as files."""
    container = stateful["spec"]["template"]["spec"]["containers"][0]
    volumes = {v["name"]: v for v in stateful["spec"]["template"]["spec"]["volumes"]}
    words = expanded(container, POD_NAME=pod, POD_NAMESPACE="default")
    for mount in container["volumeMounts"]:
        files = _files_of(volumes.get(mount["name"], {}), objects, stateful)
        if files is None:
            continue
        place = folder / mount["name"]
        place.mkdir(exist_ok=True)
        for key, text in files.items():
            (place / key).write_text(text)
        words = [word.replace(mount["mountPath"], str(place)) for word in words]
    assert words[0] == "agent"
    loaded = load(words[1:], environment(container, POD_NAMESPACE="default"))
    ignored = [
        n
        for n in loaded.notices
        if n.event in {"flag_ignored", "member_ignored", "variable_ignored"}
    ]
    assert ignored == []
    return loaded.config
