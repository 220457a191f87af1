/** Who may use the socket of the Docker API proxy. */
import assert from 'node:assert/strict';
import { chmodSync, mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { ProxyService } from '../../../docker/proxy-service.js';
import { testEnv } from '../../support/env.js';

test('users of an engine that starts after the router may use the proxy, too', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'proxy-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const [engine, path] = [join(folder, 'engine'), join(folder, 'proxy')];
  const config = { socketPath: path, isDefault: true };
  // Only requests need the rest.
  const deps = { env: testEnv() } as ConstructorParameters<typeof ProxyService>[2];
  const service = new ProxyService(config, engine, deps);
  await service.start();
  t.after(() => service.stop());
  const mode = (): number => statSync(path).mode & 0o777;
  assert.equal(mode(), 0o600);
  writeFileSync(engine, '');
  chmodSync(engine, 0o660);
  service.openToUsersOfEngine();
  assert.equal(mode(), 0o660);
});
