/** Tests the permissions of the Docker API proxy socket, and the installation of `/w/w`. */
import assert from 'node:assert/strict';
import { chmodSync, mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { DockerProxyService } from '../../../docker/proxy-service.js';
import { installWaitProgram } from '../../../docker/wait/install-wait-program.js';
import { testEnv } from '../../support/env.js';

test("the proxy socket copies the Docker socket's permissions when Docker starts after the router", async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'proxy-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const engine = join(folder, 'engine');
  const path = join(folder, 'proxy');
  const config = {
    socketPath: path,
    isDefault: true,
    tls: null,
    rewritesInspect: false,
    hasDns: true,
    waitDirectory: folder,
  };
  // The other dependencies are only needed to handle requests.
  const deps = { env: testEnv() } as ConstructorParameters<typeof DockerProxyService>[2];
  const service = new DockerProxyService(config, engine, deps);
  await service.start();
  t.after(() => service.stop());
  const mode = (): number => statSync(path).mode & 0o777;
  assert.equal(mode(), 0o600);
  writeFileSync(engine, '');
  chmodSync(engine, 0o660);
  service.copyEngineSocketPermissions();
  assert.equal(mode(), 0o660);
});

test('if the wait program has not been built, the error says how to build it', async () => {
  await assert.rejects(installWaitProgram('/none/target', '/none/build'), {
    code: 'wait-program-missing',
    message: /install gcc .* run 'npm run build' in \//,
  });
});
