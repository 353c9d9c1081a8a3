# shellcheck shell=bash
# The nodes and servers for the examples of docs/concepts. Sourced by scenes.sh.

# set_concept_scene FILE
set_concept_scene() {
    case $1 in
        *) tutorial_mesh ;;
    esac
}
