/** Tests the CRI client against a fake container runtime on a real socket. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:http2';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { CriClient } from '../../../../kubernetes/runtime/cri-client.js';
import { encodeProtobuf } from '../../../../kubernetes/runtime/protobuf.js';

/**
 * Starts a fake runtime with one handler per method. A handler that returns a string produces a
 * gRPC error.
 */
async function runtime(
  t: TestContext,
  answers: Readonly<Record<string, (message: Buffer) => Uint8Array | string>>,
): Promise<CriClient> {
  const folder = mkdtempSync(join(tmpdir(), 'cri-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const server = createServer();
  server.on('stream', (stream, headers) => {
    const method = String(headers[':path']).replace('/runtime.v1.RuntimeService/', '');
    const parts: Buffer[] = [];
    stream.on('data', (part: Buffer) => parts.push(part));
    stream.on('end', () => {
      const answer = answers[method]?.(Buffer.concat(parts).subarray(5)) ?? 'unknown method';
      const isRefusal = typeof answer === 'string';
      stream.respond({ ':status': 200 }, { waitForTrailers: true });
      stream.on('wantTrailers', () =>
        stream.sendTrailers(
          isRefusal
            ? { 'grpc-status': '5', 'grpc-message': encodeURIComponent(answer) }
            : { 'grpc-status': '0' },
        ),
      );
      if (isRefusal) stream.end();
      else {
        const prefix = Buffer.alloc(5);
        prefix.writeUInt32BE(answer.length, 1);
        stream.end(Buffer.concat([prefix, answer]));
      }
    });
  });
  const path = join(folder, 'runtime.sock');
  await new Promise<void>((resolve) => server.listen(path, resolve));
  t.after(() => server.close());
  return new CriClient(path);
}

test('the CRI client lists running pods and finds their network namespaces', async (t) => {
  const metadata = encodeProtobuf([1, 'web'], [2, 'uid-1'], [3, 'shop'], [4, 2]);
  const annotation = encodeProtobuf([1, 'weave.works/network'], [2, 'true']);
  const sandbox = encodeProtobuf(
    [1, 'abc'],
    [2, metadata],
    [4, 1_790_000_000_000],
    [6, annotation],
  );
  const info = (namespaces: object[]): Uint8Array => {
    const spec = { pid: 7, runtimeSpec: { linux: { namespaces } } };
    return encodeProtobuf([2, encodeProtobuf([1, 'info'], [2, JSON.stringify(spec)])]);
  };
  const client = await runtime(t, {
    ListPodSandbox: (message) => {
      assert.equal(message.toString('hex'), '0a021200', 'the request filters on the ready state');
      return encodeProtobuf([1, sandbox]);
    },
    PodSandboxStatus: (message) => {
      const id = message.toString('latin1', 2, 5);
      if (id === 'abc') return info([{ type: 'pid' }, { type: 'network', path: '/run/netns/x' }]);
      return id === 'own' ? info([{ type: 'pid' }]) : 'no such sandbox: "gone"';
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
  await assert.rejects(client.sandboxNetns('xyz'), /no such sandbox: "gone"/);
});
