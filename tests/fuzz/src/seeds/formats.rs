//! The first inputs for the parsers of responses, event streams, forms, requests to models and tables.

use crate::http_client::{CLOSES, HEAD};

pub(super) fn http_responses() -> Vec<Vec<u8>> {
    let chunked = |body| format!("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n{body}");
    let responses = [
        "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: 5\r\n\r\nhello".to_owned(),
        "HTTP/1.1 503 Busy\r\nContent-Length: 2, 2\r\nConnection: x, close\r\n\r\nno".to_owned(),
        "HTTP/1.0 200 OK\r\nconnection: keep-alive\r\n\r\nuntil the end".to_owned(),
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n".to_owned(),
        "HTTP/1.1 101 Switching Protocols\r\nupgrade: x\r\n\r\n".to_owned(),
        "HTTP/1.1 304 Not Modified\ncontent-length: 5\n\n".to_owned(),
        "HTTP/1.1 200 OK\r\ntransfer-encoding: gzip, chunked\r\ncontent-length: 1\r\n\r\n2\r\nhi\r\n0\r\n\r\n".to_owned(),
        chunked("5\r\nhello\r\nA\r\n0123456789\r\n0\r\n\r\n"),
        chunked("3 ;x=y\r\nhel\r\n02\r\nlo\r\n0\r\na: b\r\n\r\n"),
        chunked("2\r\nhi\r\n\r\n\r\n"),
        chunked("2;\nxx\r\nhi\r\n0\r\n\r\n"),
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked, gzip\r\n\r\n2\r\nhi\r\n0\r\n\r\n".to_owned(),
    ];
    let mut inputs = Vec::new();
    for (places, response) in (0..).zip(responses) {
        for options in [0, CLOSES, HEAD] {
            inputs.push([&[options, places], response.as_bytes()].concat());
        }
    }
    inputs
}

pub(super) fn event_streams() -> Vec<Vec<u8>> {
    let streams = [
        (0, "data: {\"text\":\"größe\"}\n\ndata: [DONE]\n\n"),
        (
            41,
            "retry: 1000\n\n: hello\n\nid: a-1\nevent: x\ndata: 1\n\nid\ndata\n\n",
        ),
        (130, "event: a\r\ndata:two\r\ndata: lines\r\n\r\ndata: half"),
        (3, "{\"done\":false}\n{\"done\":true}\n"),
        (4, "\u{feff}data: 1\n\n"),
        (5, "id: a\n\nid: b\0\ndata: 1\n\n"),
    ];
    let streams = streams.map(|(places, stream)| [&[places], stream.as_bytes()].concat());
    streams.into()
}

pub(super) fn forms() -> Vec<Vec<u8>> {
    let inputs: [&[u8]; 6] = [
        b"\0file\0a; name=model\0RIFF\0model\0\0tiny",
        b"\0model\0\0large--xl",
        b"\0file\0talk.wav\0RIFF\xff\r\n\r\n--\r\n\0model\0\0whisper-1\0stream\0\0true",
        b"\x02response_format\0\0\0file\0a; b=c.wav\0name=\"model\"\0model\0\0tiny",
        b"\0--x\r\nContent-Disposition: form-data; name=model\r\n\r\nwhisper-1\r\n--x--\r\n",
        b"\x01multipart/form-data; boundary=y\n--y\r\ncontent-disposition: form-data; name=\"stream\"\r\n\r\ntrue\r\n--y--",
    ];
    inputs.map(<[u8]>::to_vec).into()
}

pub(super) fn model_requests() -> Vec<Vec<u8>> {
    let bodies = [
        r#"{"messages":[{"role":"user","content":"é\n\"a\""},{"content":[{"type":"text","text":"\ud83d\ude00"}],"role":"tool"}],"model":"m","stream":true,"stream_options":{"include_usage":true}}"#,
        r#"{"model":"\u006d","input":[{"type":"function_call_output","output":"cut \ud83d"}],"background":true,"tools":[{"type":"mcp"}]}"#,
        r#" {"model" : "m", "prompt": [[1, 2], [3]], "n": 2, "temperature": -1.5e-3, "stop": null} "#,
        r#"{"model":"m","input":["a","b"],"dimensions":8,"user":{"a":[false]}}"#,
    ];
    let inputs = (0..).zip(bodies);
    inputs
        .map(|(api, body)| [&[api], body.as_bytes()].concat())
        .collect()
}

pub(super) fn tables() -> Vec<Vec<u8>> {
    let inputs: [&[u8]; 10] = [
        b"\0{n}\nn\na,b\nc",
        b"\0{n}\nsep=\xc2\xa7\nn\na",
        b"\0{n}\nsep=\"\nn\na",
        b"\0Translate {name}\nname,n\ndoor,1\n\"a\nb, c\",2\n",
        b"\0{a} and {B}\nStock, May\r\n\r\n;\r\na;b\r\n1;2\r\n;\r\n3\r\n",
        b"\0{name}\n\xef\xbb\xbfn\tName \n1\t=1+1",
        b"\0{name}\nsep=|\nname|n\na|1",
        b"\0{n}\n\xff\xfen\0\n\0x\0",
        b"\x01{name}\nname\nT\xfcr",
        b"\x03{n}\nn,m\n\x93\xfa,1",
    ];
    inputs.map(<[u8]>::to_vec).into()
}
