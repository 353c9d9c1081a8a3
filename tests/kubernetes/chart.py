#!/usr/bin/env python3
"""Tests the Helm chart without a cluster: what it renders for different values, and which values it rejects.

    chart.py FOLDER_WITH_ASTROMESHD

Needs helm, and kubernetes-validate with its PyYAML. tests/kubernetes/manifests.sh calls it.
"""

import itertools
import json
import pathlib
import re
import subprocess
import sys
import tempfile
import unittest

import yaml

ROOT = pathlib.Path(__file__).resolve().parents[2]
CHART = ROOT / "recipes/kubernetes/chart"
DAEMON = pathlib.Path(sys.argv.pop(1)) / "astromeshd"
VALIDATE = pathlib.Path(sys.executable).with_name("kubernetes-validate")
# A pod has these, though it does not run the entrypoint.
IMAGE_VARIABLES = re.findall(r"^ENV (ASTROMESH_\S+)", (ROOT / "recipes/container/Dockerfile").read_text(), re.MULTILINE)
KEY = {"key": {"secretName": "maia-key"}}
ALL_ROLES = {"roles": {role: {"replicas": 1} for role in ["full", "gateway", "worker", "inference"]}}


def helm(*values, release="maia"):
    """Makes the choices that the chart requires, unless the values do."""
    key = {} if any("key" in each for each in values) else {"key": {"acceptPlain": True}}
    return helm_with_only(key, {"storage": {"persistent": False}}, *values, release=release)


def helm_with_only(*values, release="maia"):
    with tempfile.TemporaryDirectory() as folder:
        command = ["helm", "template", release, CHART, "--namespace", "prod", "--kube-version", "1.34.0"]
        for number, each in enumerate(values):
            file = pathlib.Path(folder, f"{number}.json")
            file.write_text(json.dumps(each))
            command += ["--values", file]
        return subprocess.run(command, capture_output=True, text=True, check=False)


def render(*values, release="maia"):
    """The objects by their kinds and names, such as Service/maia."""
    result = helm(*values, release=release)
    assert result.returncode == 0, result.stderr
    return {f"{each['kind']}/{each['metadata']['name']}": each for each in yaml.safe_load_all(result.stdout) if each}


def values_of_manual():
    manual = (ROOT / "docs/guides/kubernetes.md").read_text()
    blocks = re.findall(r"```yaml\n(.*?)```", manual, re.DOTALL)
    return [values for values in map(yaml.safe_load, blocks) if "kind" not in values]


def pod(workload):
    return workload["spec"]["template"]["spec"]


def variables(workload):
    return {each["name"]: each.get("value", each.get("valueFrom")) for each in pod(workload)["containers"][0]["env"]}


def runtime(objects, name):
    return yaml.safe_load(objects[f"ConfigMap/{name}"]["data"]["runtime.yaml"])["spec"]


class Chart(unittest.TestCase):
    def assert_valid(self, objects):
        with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
            yaml.safe_dump_all(objects.values(), file)
            file.flush()
            subprocess.run([VALIDATE, "--strict", "--quiet", file.name], check=True)

    def test_the_values_in_the_manual_match_the_schema_of_kubernetes(self):
        objects = render(KEY, *values_of_manual(), {"roles": {"worker": {"replicas": 1, "storage": {"persistent": False}}}})
        self.assertLessEqual({"Ingress/maia", "PodMonitor/maia", "StatefulSet/maia-inference", "Deployment/maia-worker"}, set(objects))
        # By default, kube-prometheus-stack reads only monitors with this label.
        self.assertEqual(objects["PodMonitor/maia"]["metadata"]["labels"]["release"], "kube-prometheus-stack")
        del objects["PodMonitor/maia"]
        self.assert_valid(objects)

    def test_the_daemon_accepts_the_configuration_of_each_role(self):
        objects = render(KEY, *values_of_manual(), ALL_ROLES, {"config": {"mesh": {"preset": "quick", "seeds": ["10.0.0.1:8000"]}}})
        for name, agents in [("maia", "helper"), ("maia-gateway", "none"), ("maia-worker", "helper"), ("maia-inference", "none")]:
            with self.subTest(name), tempfile.TemporaryDirectory() as folder:
                pathlib.Path(folder, "runtime.yaml").write_text(objects[f"ConfigMap/{name}"]["data"]["runtime.yaml"])
                pathlib.Path(folder, "agents").mkdir()
                # The chart mounts the agents only for the roles that run them.
                for file, text in objects["ConfigMap/maia-agents"]["data"].items() if agents != "none" else []:
                    pathlib.Path(folder, "agents", file).write_text(text)
                check = [ROOT / "tests/support/launch.sh", "env", *IMAGE_VARIABLES, DAEMON, "--config", folder, "--check"]
                result = subprocess.run(check, capture_output=True, text=True, check=False)
                self.assertEqual((result.returncode, result.stderr), (0, ""))
                self.assertRegex(result.stdout, rf"on 0\.0\.0\.0:8000; .*with 3 seed\(s\); agents: [^;]*{agents}")

    def test_each_role_has_the_services_of_its_profile(self):
        objects = render(ALL_ROLES)
        for role in ["gateway", "worker", "inference"]:
            services = yaml.safe_load((ROOT / f"profiles/mesh-{role}.yaml").read_text())["spec"]["services"]
            self.assertEqual(runtime(objects, f"maia-{role}")["services"], {name: False for name, is_on in services.items() if not is_on})

    def test_only_volumes_make_a_stateful_set(self):
        self.assertIn("Deployment/maia", render())
        claims = render({"storage": {"persistent": True, "className": "fast"}})["StatefulSet/maia"]["spec"]["volumeClaimTemplates"]
        self.assertEqual(claims[0]["spec"]["storageClassName"], "fast")

    def test_batches_stay_below_the_size_of_the_volume(self):
        objects = render({"storage": {"size": "400Mi"}})
        self.assertIn({"name": "data", "emptyDir": {"sizeLimit": "400Mi"}}, pod(objects["Deployment/maia"])["volumes"])
        self.assertEqual(runtime(objects, "maia")["limits"]["batch_disk_bytes"], 300 << 20)

    def test_two_releases_in_one_namespace_are_different_meshes(self):
        self.assertEqual(variables(render()["Deployment/maia"])["ASTROMESH_MESH_NAME"], "$(NAMESPACE)")
        objects = render(release="other")
        self.assertEqual(variables(objects["Deployment/other"])["ASTROMESH_MESH_NAME"], "$(NAMESPACE).other")
        self.assertEqual(runtime(objects, "other")["mesh"]["seeds"], ["srv://_maia._tcp.other-nodes", "http://other:8000"])

    def test_a_role_overrides_the_common_values(self):
        own = {"env": {"ASTROMESH_LOG_FORMAT": "text", "LIMIT": 10_000_000}, "secrets": ["openai"], "stopTimeoutSeconds": 1800}
        objects = render(ALL_ROLES, {"env": {"COMMON": "yes"}, "roles": {"inference": own}})
        inference, gateway = objects["Deployment/maia-inference"], objects["Deployment/maia-gateway"]
        expected = {"ASTROMESH_LOG_FORMAT": "text", "LIMIT": "10000000", "COMMON": "yes", "ASTROMESH_STOP_TIMEOUT": "1800s"}
        self.assertLessEqual(expected.items(), variables(inference).items())
        self.assertEqual(pod(inference)["terminationGracePeriodSeconds"], 1810)
        self.assertEqual(pod(inference)["containers"][0]["envFrom"], [{"secretRef": {"name": "openai"}}])
        self.assertEqual(variables(gateway)["ASTROMESH_LOG_FORMAT"], "json")
        self.assertNotIn("envFrom", pod(gateway)["containers"][0])

    def test_a_changed_configuration_restarts_the_pods(self):
        before, after = (render(values)["Deployment/maia"]["spec"]["template"] for values in [{}, {"config": {"api": {"threads": 2}}}])
        self.assertNotEqual(before, after)

    def test_a_setting_that_nodes_reload_restarts_no_pod(self):
        source = (ROOT / "astromesh-core/node/src/administration/reload.rs").read_text()
        reloaded = re.findall(r'"spec\.([a-z_.]+)"', re.search(r"const APPLIED.*?\n\];", source, re.DOTALL)[0])
        self.assertIn("api.revoked", reloaded)
        for key in reloaded:
            with self.subTest(key):
                templates = []
                for value in ["one", "two"]:
                    for part in reversed(key.split(".")):
                        value = {part or "any": value}
                    templates.append(render({"config": value})["Deployment/maia"]["spec"]["template"])
                self.assertEqual(*templates)

    def test_a_variable_stands_after_those_that_it_refers_to(self):
        pod_ip = {"valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}
        env = {"A_URL": "http://$(B_ADDRESS)", "B_ADDRESS": "$(POD_IP):$(PORT)", "POD_IP": pod_ip, "PORT": 8000, "SHARE": 0.1}
        found = variables(render({"env": {**env, "X": "$(Y)", "Y": "$(X)"}})["Deployment/maia"])
        self.assertEqual([name for name in found if name in env], ["POD_IP", "PORT", "SHARE", "B_ADDRESS", "A_URL"])
        self.assertEqual((found["PORT"], found["SHARE"], found["X"], found["Y"]), ("8000", "0.1", "$(Y)", "$(X)"))

    def test_an_autoscaler_owns_the_number_of_pods(self):
        objects = render({"roles": {"gateway": {"autoscaling": {"enabled": True, "maxReplicas": 4}}}})
        self.assertNotIn("replicas", objects["Deployment/maia-gateway"]["spec"])
        self.assertEqual(objects["Deployment/maia"]["spec"]["replicas"], 3)
        self.assertEqual(objects["Service/maia"]["spec"]["selector"]["app.kubernetes.io/component"], "gateway")
        scaler = objects["HorizontalPodAutoscaler/maia-gateway"]["spec"]
        self.assertEqual((scaler["scaleTargetRef"]["name"], scaler["minReplicas"], scaler["maxReplicas"]), ("maia-gateway", 1, 4))
        objects = render({"autoscaling": {"enabled": True, "external": True}})
        self.assertNotIn("replicas", objects["Deployment/maia"]["spec"])
        self.assertEqual([name for name in objects if name.startswith(("Horizontal", "Deployment"))], ["Deployment/maia"])

    def test_the_cluster_can_assign_the_user(self):
        assigned = {"podSecurityContext": {"fsGroup": None}, "securityContext": {"runAsUser": None, "runAsGroup": None}}
        for values in [assigned, {"roles": {"full": assigned}}]:
            with self.subTest(values):
                spec = pod(render(values)["Deployment/maia"])
                self.assertNotRegex(json.dumps(spec), '"(fsGroup|runAsUser|runAsGroup)"')
                self.assertTrue(spec["containers"][0]["securityContext"]["runAsNonRoot"])

    def test_another_name_replaces_that_of_the_release_everywhere(self):
        for values, name in [({"fullnameOverride": "mesh"}, "mesh"), ({"nameOverride": "mesh"}, "shop-mesh")]:
            with self.subTest(name):
                common = [KEY, *values_of_manual(), ALL_ROLES]
                self.assertEqual(render(*common, values, release="shop"), render(*common, release=name))

    def test_common_labels_change_no_selector(self):
        common = [KEY, *values_of_manual()]
        before, after = render(*common), render(*common, {"commonLabels": {"team": "ml", "app.kubernetes.io/name": "other"}})
        for name, each in after.items():
            self.assertEqual(each["metadata"]["labels"], {**before[name]["metadata"]["labels"], "team": "ml"}, name)
            for key in ["selector", "podSelector", "ingress"]:
                self.assertEqual(each.get("spec", {}).get(key), before[name].get("spec", {}).get(key), name)
        expected = {"app.kubernetes.io/name": "astromesh", "app.kubernetes.io/instance": "maia", "app.kubernetes.io/component": "full"}
        workload = render({"commonLabels": {"team": "ml"}})["Deployment/maia"]["spec"]
        self.assertEqual(workload["selector"]["matchLabels"], expected)
        self.assertEqual(workload["template"]["metadata"]["labels"], {**expected, "team": "ml"})

    def test_the_image_can_have_a_digest_and_a_common_registry(self):
        digest, common = "sha256:" + "a" * 64, {"global": {"imageRegistry": "mirror.example"}}
        for values, image in [
            ({"image": {"digest": digest}}, f"astromesh@{digest}"),
            (common, "mirror.example/astromesh:latest"),
            ({**common, "image": {"repository": "own.example/astromesh"}}, "own.example/astromesh:latest"),
        ]:
            self.assertEqual(pod(render(values)["Deployment/maia"])["containers"][0]["image"], image)

    def test_the_usual_values_of_charts_reach_the_objects(self):
        zones = {"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "DoNotSchedule"}
        objects = render(KEY, {
            "serviceAccount": {"create": True, "annotations": {"role": "reader"}},
            "service": {"type": "LoadBalancer", "nodePort": 30800, "loadBalancerSourceRanges": ["10.0.0.0/8"]},
            "initContainers": [{"name": "download", "image": "a"}],
            "extraContainers": [{"name": "agent", "image": "b"}],
            "modelServer": {"image": "c"},
            "networkPolicy": {"modelServerNamespaces": ["monitoring"]},
            "topologySpreadConstraints": [zones],
            "resources": {"requests": {"memory": "1Gi"}},
            "autoscaling": {"enabled": True},
        })
        self.assert_valid(objects)
        workload, service = objects["Deployment/maia"], objects["Service/maia"]["spec"]
        spec = pod(workload)
        self.assertEqual(spec["serviceAccountName"], "maia")
        self.assertEqual(objects["ServiceAccount/maia"]["metadata"]["annotations"], {"role": "reader"})
        self.assertEqual((service["ports"][0]["nodePort"], service["loadBalancerSourceRanges"]), (30800, ["10.0.0.0/8"]))
        self.assertEqual([each["name"] for each in spec["initContainers"] + spec["containers"]], ["download", "model-server", "astromesh", "agent"])
        self.assertEqual(spec["initContainers"][1]["livenessProbe"]["failureThreshold"], 12)
        self.assertEqual(objects["NetworkPolicy/maia"]["spec"]["ingress"][1]["ports"], [{"protocol": "TCP", "port": 9000}])
        self.assertEqual(spec["topologySpreadConstraints"], [{**zones, "labelSelector": workload["spec"]["selector"]}])
        self.assertEqual(spec["containers"][0]["resources"]["limits"], {"memory": "1Gi"})

    def test_the_pod_monitor_has_the_token(self):
        monitor = render(KEY, {"podMonitor": {"enabled": True, "tokenSecretName": "token"}})["PodMonitor/maia"]
        endpoint = monitor["spec"]["podMetricsEndpoints"][0]
        self.assertEqual(endpoint["authorization"], {"type": "Bearer", "credentials": {"name": "token", "key": "token"}})

    def test_the_ingress_leads_to_each_route_for_clients(self):
        rule = render(KEY, {"ingress": {"enabled": True, "host": "maia.example.com"}})["Ingress/maia"]["spec"]["rules"][0]
        prefixes = tuple(each["path"] + "/" for each in rule["http"]["paths"])
        table = (ROOT / "astromesh-core/node/src/api/routes.rs").read_text()
        routes = re.findall(r'\b(?:agents|model|manage|batches)\(\s*"(/[^"]*)"', table)
        routes += re.findall(r'"(/[^"]*)"', (ROOT / "astromesh-core/src/model_api/table.rs").read_text())
        self.assertGreater(len(set(routes)), 50)
        self.assertEqual([route for route in routes if not f"{route}/".startswith(prefixes)], [])
        self.assertFalse("/v1/mesh/join".startswith(prefixes))

    def test_wrong_values_are_rejected_with_the_reason(self):
        for values, reason in [
            ({"replicas": 5}, "replicas"),
            ({"roles": {"gatway": {"replicas": 1}}}, "gatway"),
            ({"roles": {"full": {"replicas": -1}}}, "replicas"),
            ({"roles": {"worker": {"storage": {"size": "10GB"}}}}, "size"),
            ({"meshName": "two words"}, "meshName"),
            ({"roles": {"full": {"replicas": 0}}}, "no role has replicas"),
            ({"plainManifest": True, **ALL_ROLES}, "only the role full"),
            ({"agents": {"a": {}}, "agentsConfigMap": "mine"}, "use one of them"),
            ({"ingress": {"enabled": True, "host": "a.example"}}, "set key.secretName"),
            ({"service": {"type": "LoadBalancer"}}, "set key.secretName"),
            ({"ingress": {"enabled": True}, **KEY}, "set ingress.host"),
            ({"podMonitor": {"enabled": True}, **KEY}, "set podMonitor.tokenSecretName"),
            ({"modelServer": {"image": "vllm", "port": 8000}}, "set modelServer.port"),
            ({"config": {"mesh": {"name": "mine"}}}, "use the value meshName"),
            ({"fullnameOverride": "Two Words"}, "fullnameOverride"),
            ({"service": {"nodePort": 30800}}, "set service.type"),
            ({"autoscaling": {"enabled": True, "maxReplicas": 2}}, "raise autoscaling.maxReplicas"),
            ({"resources": {"requests": {"memory": "1.5Gi"}, "limits": {"memory": "1G"}}}, "raise resources.limits.memory"),
        ]:
            with self.subTest(reason):
                result = helm(values)
                self.assertNotEqual(result.returncode, 0)
                self.assertIn(reason, result.stderr)

    def test_the_key_and_the_storage_must_be_chosen(self):
        keys = [({}, False), ({"key": {"acceptPlain": False}}, False), (KEY, True), ({"key": {"acceptPlain": True}}, True)]
        storages = [
            ({}, False),
            ({"storage": {"size": "1Gi"}}, False),
            ({"roles": {"gateway": {"replicas": 1, "storage": {"persistent": True}}}}, False),
            ({"roles": {"full": {"storage": {"persistent": False}}}}, True),
            ({"storage": {"persistent": False}}, True),
            ({"storage": {"persistent": True}}, True),
        ]
        for (key, has_key), (storage, has_storage) in itertools.product(keys, storages):
            with self.subTest(key=key, storage=storage):
                result = helm_with_only(key, storage)
                self.assertEqual(result.returncode == 0, has_key and has_storage, result.stderr)
                self.assertEqual(("key.secretName" in result.stderr, "storage.persistent" in result.stderr), (not has_key, not has_storage))

    def test_the_error_has_the_lines_for_a_new_release_and_for_a_running_one(self):
        _, new, _, running, *_ = helm_with_only().stderr.split("\n\n")
        for lines, kind, has_key in [(new, "StatefulSet", True), (running, "Deployment", False)]:
            objects = helm_with_only(yaml.safe_load(lines)).stdout
            self.assertEqual((f"\nkind: {kind}\n" in objects, "ASTROMESH_KEY_FILE" in objects), (True, has_key), lines)

    def test_the_chart_has_the_version_of_the_programs(self):
        version = re.search(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[1]
        chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual([chart["version"], chart["appVersion"]], [version, version])


unittest.main()
