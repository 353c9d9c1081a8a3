#!/usr/bin/env -S python3 -B
"""Writes a GGUF file with random weights, which costs a model server almost no processor time. It needs `gguf` from PyPI.

Each of its words is one token of 4 bytes, and it writes only such words until it reaches `max_tokens`.
"""

import argparse
import importlib
import itertools
import string

WORDS = ["".join(letters) for letters in itertools.product("abcdefgh", "aeiou", "bdfgklmnprst")]
SPECIAL_TOKENS = ["<unk>", "<s>", "<|im_end|>", "<|im_start|>"]
TEMPLATE = (
    "{% for message in messages %}<|im_start|>{{ message.role }}\n{{ message.content }}<|im_end|>\n{% endfor %}"
    "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
)
WIDTH = 32


def write(file: str) -> None:
    # The benchmark imports the words, and runs without these packages.
    gguf, numpy = importlib.import_module("gguf"), importlib.import_module("numpy")
    pieces = sorted({f"▁{word}"[:end] for word in WORDS for end in range(1, 5)} | set(string.ascii_letters))
    tokens = SPECIAL_TOKENS + [f"<0x{byte:02X}>" for byte in range(256)] + pieces
    kind = gguf.TokenType

    writer = gguf.GGUFWriter(file, "llama")
    writer.add_file_type(0)
    writer.add_context_length(65_536)
    writer.add_embedding_length(WIDTH)
    writer.add_feed_forward_length(2 * WIDTH)
    writer.add_block_count(1)
    writer.add_head_count(1)
    writer.add_head_count_kv(1)
    writer.add_rope_dimension_count(WIDTH)
    writer.add_layer_norm_rms_eps(1e-5)
    writer.add_vocab_size(len(tokens))
    writer.add_chat_template(TEMPLATE)
    writer.add_tokenizer_model("llama")
    writer.add_token_list(tokens)
    writer.add_token_scores([0.0] * len(tokens))
    writer.add_token_types([kind.UNKNOWN] + [kind.CONTROL] * (len(SPECIAL_TOKENS) - 1) + [kind.BYTE] * 256 + [kind.NORMAL] * len(pieces))
    writer.add_add_space_prefix(False)
    writer.add_unk_token_id(0)
    writer.add_bos_token_id(1)
    writer.add_eos_token_id(2)

    rng, small = numpy.random.default_rng(1), 0.1 / WIDTH**0.5
    shapes = {
        "token_embd": (len(tokens), WIDTH, 1),
        "output": (len(tokens), WIDTH, WIDTH**-0.5),
        "blk.0.ffn_gate": (2 * WIDTH, WIDTH, small),
        "blk.0.ffn_up": (2 * WIDTH, WIDTH, small),
        "blk.0.ffn_down": (WIDTH, 2 * WIDTH, small),
        **{f"blk.0.attn_{name}": (WIDTH, WIDTH, small) for name in ("q", "k", "v", "output")},
    }
    tensors = {name: (scale * rng.standard_normal((rows, columns))).astype("float32") for name, (rows, columns, scale) in shapes.items()}
    tensors |= {name: numpy.ones(WIDTH, "float32") for name in ("output_norm", "blk.0.attn_norm", "blk.0.ffn_norm")}
    # The first dimension is the same for all tokens, and keeps the model from writing anything but whole words.
    tensors["token_embd"][:, 0] = WIDTH**0.5
    tensors["output"][:, 0] = [0 if token.startswith("▁") and token[1:] in WORDS else -10 for token in tokens]
    for name, tensor in tensors.items():
        writer.add_tensor(f"{name}.weight", tensor)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", help="where the model is written")
    write(parser.parse_args().file)
