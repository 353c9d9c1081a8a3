# The mesh of maia.yaml with a key, as a Secret:
#
#   astromeshctl key new >recipes/kubernetes/mesh.key
#   kubectl --namespace maia apply -k recipes/kubernetes
#   kubectl --namespace maia exec statefulset/maia -- astromeshctl key client my-app --can run,models
#
# The last command prints a token for a client. If the mesh already runs without a key, add the variable ASTROMESH_PLAIN with
# the value "accepted" below, apply, and remove it when all pods have restarted. To rotate the key, append the new one to mesh.key,
# apply, and remove the old one later. Pods that have only a new key cannot join the running ones.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [maia.yaml]
# Name your registry here, and a new tag for each build.
images:
  - {name: astromesh, newName: astromesh, newTag: latest}
secretGenerator:
  - name: maia-key
    files: [mesh.key]
patches:
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata:
        name: maia
      spec:
        template:
          spec:
            containers:
              - name: astromesh
                env:
                  - name: ASTROMESH_KEY_FILE
                    value: /run/secrets/maia/mesh.key
                volumeMounts:
                  - name: key
                    mountPath: /run/secrets/maia
                    readOnly: true
            volumes:
              - name: key
                secret:
                  secretName: maia-key
                  defaultMode: 0440
