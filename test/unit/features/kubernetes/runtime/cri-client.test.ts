/** Tests the CRI client against a fake container runtime on a real socket. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer, type ServerHttp2Stream } from 'node:http2';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { CriClient } from '../../../../../features/kubernetes/runtime/cri-client.ts';

/**
 * Starts a fake runtime with one handler per method. A handler that returns a string produces a
 * gRPC error.
 * @param missingBytes The number of bytes that each response announces but does not contain.
 */
async function runtime(
  t: TestContext,
  answers: Readonly<Record<string, (message: Buffer) => Uint8Array | string>>,
  missingBytes = 0,
): Promise<CriClient> {
  const folder = mkdtempSync(join(tmpdir(), 'cri-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const server = createServer();
  server.on('stream', (stream: ServerHttp2Stream, headers) => {
    const method = String(headers[':path']).replace('/runtime.v1.RuntimeService/', '');
    const parts: Buffer[] = [];
    stream.on('data', (part: Buffer) => parts.push(part));
    stream.on('end', () => {
      const answer = answers[method]?.(Buffer.concat(parts).subarray(5)) ?? 'unknown method';
      const isRefusal = typeof answer === 'string';
      stream.respond({ ':status': 200 }, { waitForTrailers: true });
      stream.on('wantTrailers', () =>
        stream.sendTrailers(
          isRefusal ? { 'grpc-status': '5', 'grpc-message': answer } : { 'grpc-status': '0' },
        ),
      );
      if (isRefusal) stream.end();
      else {
        const prefix = Buffer.alloc(5);
        prefix.writeUInt32BE(answer.length + missingBytes, 1);
        stream.end(Buffer.concat([prefix, answer]));
      }
    });
  });
  const path = join(folder, 'runtime.sock');
  await new Promise<void>((resolve) => server.listen(path, resolve));
  t.after(() => server.close());
  return new CriClient(path);
}

// The messages are written out, so that they check the field numbers in cri.proto.
const POD_LIST = Uint8Array.fromHex(
  '0a3f0a0361626312140a0377656212057569642d311a0473686f7020022080d8c1a28c34321b0a1377656176652e' +
    '776f726b732f6e6574776f726b120474727565',
);

test('the CRI client lists running pods and finds their network namespaces', async (t) => {
  const info = (namespaces: object[]): Uint8Array => {
    const json = JSON.stringify({ pid: 7, runtimeSpec: { linux: { namespaces } } }).padEnd(112);
    return Buffer.concat([Uint8Array.fromHex('12780a04696e666f1270'), Buffer.from(json)]);
  };
  const client = await runtime(t, {
    ListPodSandbox: (message) => {
      assert.equal(message.toString('hex'), '0a021200', 'the request filters on the ready state');
      return POD_LIST;
    },
    PodSandboxStatus: (message) => {
      const id = message.toString('latin1', 2, 5);
      if (id === 'abc') return info([{ type: 'pid' }, { type: 'network', path: '/run/netns/x' }]);
      return id === 'own' ? info([{ type: 'pid' }]) : 'no such sandbox: %22gone%22, 100%';
    },
  });
  assert.deepEqual(await client.sandboxes(), [
    {
      id: 'abc',
      uid: 'uid-1',
      namespace: 'shop',
      name: 'web',
      annotations: new Map([['weave.works/network', 'true']]),
    },
  ]);
  assert.equal(await client.sandboxNetns('abc'), '/run/netns/x');
  assert.equal(await client.sandboxNetns('own'), null);
  await assert.rejects(client.sandboxNetns('xyz'), /no such sandbox: "gone", 100%/);
});

test('the CRI client rejects a truncated or malformed pod list', async (t) => {
  const truncated = await runtime(t, { ListPodSandbox: () => POD_LIST }, POD_LIST.length);
  await assert.rejects(truncated.sandboxes(), /response has the wrong length/);
  const malformed = await runtime(t, { ListPodSandbox: () => POD_LIST.subarray(0, -1) });
  await assert.rejects(malformed.sandboxes(), /response is malformed/);
});
