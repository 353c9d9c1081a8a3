"""One installation grows from the README through the guides, and loses nothing on the way.

Two machines keep their home folders, and a third one has only clients. The steps take their commands and fragments from the pages.
After each step, and again after a restart of the nodes, `Installation.check` requires:

- All that has worked before still works, except what the step revokes.
- No client that needed a token gets in without a valid one.
- The paid service gets no chat while an idle server of its node has the model.

To add a step, write a function that follows a page and adds to `promises`, and list it in STEPS.
"""

import re
import shutil
import time

from machine import Failure, Machine, create_network, expect, stop
from pages import Command, find_block, find_command
from paid_service import ANSWER, API_KEY, PaidService
from reader import follow_page, type_command

MODEL = "qwen3:8b"
# The stand-ins for model servers answer with the length of the conversation.
OWN_ANSWER = r"(\d+) messages"
# The only question that the paid service may get, because its request names that provider.
PAID_QUESTION = "only for the paid service"
JOIN = r"--join \S+"


class Installation:
    def __init__(self):
        create_network()
        self.paid = PaidService()
        self.desk = Machine("desk", "192.168.1.20")
        self.mini = Machine("mini", "192.168.1.30")
        self.phone = Machine("phone", "192.168.1.40")
        self.members = []
        self.ollamas = []
        # The number of replicas of each model and agent.
        self.models, self.agents = {}, {}
        # Functions that fail if something no longer works at the member that they get.
        self.promises = []
        self.token = None
        self.invalid_tokens = ["any-text"]

    def check(self):
        """Waits only for the lists of the nodes. Each request must then succeed at its first try."""
        for member in self.members:
            member.wait_for(f"astromeshctl mesh status --wait {len(self.members)} --timeout 10")
            for command, replicas in [("models", self.models), ("agents list", self.agents)]:
                for name, count in replicas.items():
                    member.wait_for(f"astromeshctl {command}", rf"^{name} +healthy +{count}/{count} ")
        for member in self.members:
            for promise in self.promises:
                promise(member)
            for request in [chat(), find_command("README.md", "echo/run"), "curl http://localhost:8000/v1/models"]:
                for header in ["", *map(bearer, self.invalid_tokens)]:
                    expect(r"\AHTTP/1.1 401", self.from_phone(member, f"{request} -i {header}"))
        if billed := [question for question in self.paid.questions if question != PAID_QUESTION]:
            raise Failure(f"the paid service got chats beside an idle server: {billed}")

    def restart(self):
        """All nodes are off at once, so only their folders can keep anything."""
        for member in self.members:
            stop(member.node)
        first, *others = self.members
        first.start_node()
        # While it is alone, no other node can take the chat that it would send to the paid service. The chat arrives as soon
        # as the port is open: curl fails only without a response.
        expect(OWN_ANSWER, first.run(f"until {chat()}; do :; done"))
        for member in others:
            member.start_node()

    def from_phone(self, member, command):
        return self.phone.run(command.replace("localhost", member.address))

    def add_member(self, machine):
        self.ollamas.append(machine.start_server("ollama", 11434, MODEL))
        self.members.append(machine)
        self.models[MODEL] = len(self.members)

    def replace_token(self):
        """The step must revoke the earlier token."""
        if self.token:
            self.invalid_tokens.append(self.token)
        self.token = self.desk.run(find_command("docs/operations/tokens.md", "key client my-app") + '; printf %s "$token"')

    def join(self, page, invitation):
        command = re.sub(JOIN, expect(f"astromeshd ({JOIN})", invitation)[1], find_command(page, rf"^\S*astromeshd {JOIN}"))
        self.mini.start_node(command, until="^Joined desk")


def chat():
    return find_command("README.md", "chat/completions")


def bearer(token):
    return f"-H 'Authorization: Bearer {token}'"


def the_first_machine(home):
    example = find_command("README.md", "cargo run").replace("cargo run --example ", "examples/")
    home.desk.start_node(example, until="Running until Ctrl-C")
    expect('"answer":"hello, mesh"', home.desk.run(find_command("README.md", "echo/run")))
    stop(home.desk.node)
    home.add_member(home.desk)
    home.desk.start_node(find_command("README.md", "--invite"), until="Page: ")
    home.promises.append(lambda member: expect(OWN_ANSWER, member.run(chat())))


def a_second_machine(home):
    # The restart has ended the first code. The stand-ins cannot pull, so the second Ollama has the model from the start.
    stop(home.desk.node)
    invitation = home.desk.start_node(find_command("README.md", "--invite"), until="Page: ").string
    home.add_member(home.mini)
    home.join("README.md", invitation)
    home.promises.append(lambda member: expect(OWN_ANSWER, member.run(find_command("README.md", "astromeshctl run"))))


def a_client_with_a_token(home):
    def is_served(member):
        request = find_command("docs/operations/tokens.md", "Bearer")
        expect('"answer":"hello"', home.from_phone(member, f"token={home.token}; {request}"))
        expect(OWN_ANSWER, home.from_phone(member, f"{chat()} {bearer(home.token)}"))

    home.replace_token()
    home.promises.append(is_served)


def a_vllm_server(home):
    page = "docs/guides/vllm.md"
    model, port = expect(r"--served-model-name (\S+) .*--port (\d+)", find_command(page, "vllm serve")).groups()
    home.mini.start_server("vllm", port, model)
    home.mini.add_settings(find_block(page, "^  providers:"))
    home.models[model] = 1
    request = find_command(page, "chat/completions").replace("10.0.0.2", "localhost")
    home.promises.append(lambda member: expect(OWN_ANSWER, home.from_phone(member, f"token={home.token}; {request}")))


def a_paid_fallback(home):
    """It is the only listed provider of one machine, and follows vLLM on the other."""
    fragment = find_block("docs/guides/models.md", "name: paid")
    for member in home.members:
        member.add_settings(fragment)
        member.variables |= {expect(r"api_key_env: (\w+)", fragment)[1]: API_KEY, "SSL_CERT_FILE": str(home.paid.certificate)}
        home.models[MODEL] += 1
    home.restart()
    request = chat().replace("hello", PAID_QUESTION) + " -H 'X-Astromesh-Provider: paid'"
    home.promises.append(lambda member: expect(ANSWER, member.run(request)))
    # Equal chats stay on one node. Different ones reach both.
    chats = "\n".join(chat().replace("hello", f"question {number}") + " --fail" for number in range(8))
    home.promises.append(lambda member: member.run(chats))


def an_agent(home):
    page = "docs/guides/agent-with-tools.md"
    text = find_block(page, "kind: Agent")
    for member in home.members:
        _, folder = member.settings()
        folder.mkdir(exist_ok=True)
        (folder / expect(r"^# agents/(\S+)", text)[1]).write_text(text)
    home.agents["helper"] = len(home.members)
    home.promises.append(lambda member: expect(OWN_ANSWER, member.run(find_command(page, "run helper"))))


def a_session(home):
    turns = 0

    def has_all_turns(member):
        nonlocal turns
        turns += 1
        # The model gets the system prompt, the earlier questions and answers, and the new question.
        expect(f"^{2 * turns} messages", member.run(find_command("docs/guides/sessions.md", "--session")))

    home.promises.append(has_all_turns)


def a_batch(home):
    page = "docs/guides/batches.md"
    ids = {}
    for member in home.members:
        member.run(find_command(page, ">shop.csv"))
        member.run(find_command(page, "--prompt").replace("--model echo", f"--model {MODEL}"))
        expect(f"^table,120,{OWN_ANSWER}", member.run(find_command(page, "^cat ")))
        ids[member] = expect(r"^batch_\w+", member.run(find_command(page, "batch$")))[0]
    # A node may answer 503 until it has compared its copy with the other one.
    home.promises.append(lambda member: member.wait_for(f"astromeshctl batch {ids[member]}", f"(?s){OWN_ANSWER}.*{OWN_ANSWER}"))


def a_new_key(home):
    def wait_for_keys(count):
        for member in home.members:
            member.wait_for("astromeshctl mesh status", rf"^Key +(\w+( still)? at 2 of 2\W*){{{count}}}$")

    page = "docs/operations/keys.md"
    home.desk.run(find_command(page, ">new.key"))
    shutil.copy(home.desk.folder / "new.key", home.mini.folder)
    for member in home.members:
        member.run(find_command(page, "^cat new.key"))
    wait_for_keys(2)
    home.check()
    home.replace_token()
    for member in home.members:
        member.run(find_command(page, "^cp new.key"))
    wait_for_keys(1)


def a_rejoin(home):
    page = "docs/operations/maintenance.md"
    home.mini.run(find_command(page, "^astromeshctl mesh leave"))
    stop(home.mini.node)
    home.join(page, type_command(home.desk.terminal(), Command(find_command(page, "mesh invite"))))


def the_tutorial(home):
    page = "docs/MAIA_GUIDE.md"
    stop(home.desk.node)
    terminal = home.desk.terminal()
    type_command(terminal, Command('cd && source "$root/tests/manual/scenes.sh"'))
    if follow_page(page, terminal, home.desk.home):
        raise Failure("the tutorial has other outputs after --invite")
    type_command(terminal, Command(find_block(page, "jobs -p") + "wait"))
    home.desk.start_node()


STEPS = [
    the_first_machine,
    a_second_machine,
    a_client_with_a_token,
    a_vllm_server,
    a_paid_fallback,
    an_agent,
    a_session,
    a_batch,
    a_new_key,
    a_rejoin,
    the_tutorial,
]


def check_journey():
    """Runs in the namespaces. Returns whether all steps hold."""
    home = Installation()
    try:
        for step in STEPS:
            started = time.monotonic()
            stage = name = step.__name__.replace("_", " ")
            step(home)
            home.check()
            stage = f"the restart after {name}"
            home.restart()
            home.check()
            print(f"{'ok':8}{name} ({time.monotonic() - started:.0f} s)", flush=True)
        stage = "the paid service answers without Ollama"
        for server in home.ollamas:
            stop(server)
        for member in home.members:
            expect(ANSWER, member.run(chat()))
    except (Failure, RuntimeError) as failure:
        for member in home.members:
            print(f"The log of {member.name}:\n{member.log.read_text()}")
        print(f"{'FAILED':8}{stage}: {failure}")
        return False
    return True
