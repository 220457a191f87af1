/** Tests that `weave trace` knows the published ports, which are closed to their server. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { describeClosedPort } from '../../../cli/describe-closed-port.ts';
import { parsePort } from '../../../lib/api/network-policy-endpoints.ts';
import type { RouterStatusReport } from '../../../lib/api/status-report.ts';
import { fake } from '../../support/context.ts';

const PORT = {
  server: 'server',
  target: 'home',
  protocol: 'tcp',
  first: 8000,
  last: 8000,
} as const;
const report = fake<RouterStatusReport>({
  port: 6783,
  peers: [{ name: 'home', nickname: 'home' }],
  publications: [
    { ...PORT, to: 'db:80', targetPort: 80, workload: 'db', workloadAddress: '10.32.0.5' },
    { ...PORT, to: 'home:25', targetPort: 25 },
  ],
});

test('a published port of a host or a workload is closed to the server, and only to it', () => {
  const trace = (peer: string, address: string | null, port: string) =>
    describeClosedPort({
      source: { label: '', peer, address: null },
      destination: { label: '', peer: 'home', address },
      port: parsePort(port),
      report,
    });
  assert.match(`${trace('server', '10.32.0.5', '80')}`, /^db:80 is published/);
  assert.match(`${trace('server', null, '25')}`, /^home:25 is published/);
  assert.equal(trace('other', '10.32.0.5', '80'), null);
  assert.equal(trace('server', '10.32.0.6', '80'), null);
  assert.equal(trace('server', '10.32.0.5', '80/udp'), null);
  assert.equal(trace('server', '10.32.0.5', '25'), null);
  assert.equal(trace('server', null, '80'), null);
});
