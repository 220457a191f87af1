/** Tests the decisions of the NAT-PMP client against RFC 6886. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import {
  chooseRenewalDelayMs,
  mapPort,
  type PortMapping,
  parseResponse,
} from '../../../../router/peers/nat-pmp-port-mapper.ts';

const PORT = 6783;

async function mapWith(grants: Record<string, PortMapping | null>) {
  const log: string[] = [];
  const lifetimeMs = await mapPort(PORT, async (protocol, seconds) => {
    log.push(`${protocol} ${seconds}`);
    await nextTurn();
    log.push('done');
    return grants[protocol] ?? null;
  });
  return [lifetimeMs, log.join()];
}

test('maps one protocol at a time, and keeps the shorter lifetime', async () => {
  const tcp = { externalPort: PORT, lifetimeSeconds: 120 };
  assert.deepEqual(await mapWith({ tcp, udp: { ...tcp, lifetimeSeconds: 60 } }), [
    60_000,
    'tcp 3600,done,udp 3600,done',
  ]);
  assert.deepEqual(await mapWith({ tcp, udp: { ...tcp, externalPort: 1024 } }), [
    0,
    'tcp 3600,done,udp 3600,done,tcp 0,done,udp 0,done',
  ]);
});

test('renews halfway to the expiry, at least every five minutes, and soon after a loss', () => {
  assert.equal(chooseRenewalDelayMs(120_000, true), 60_000);
  assert.equal(chooseRenewalDelayMs(3_600_000, true), 300_000);
  assert.equal(chooseRenewalDelayMs(0, true), 0);
  assert.equal(chooseRenewalDelayMs(0, false), 300_000);
});

test('reads the granted lifetime, and ignores the response for another port', () => {
  const response = Buffer.from('00820000000000091a7f1a7f00000078', 'hex');
  assert.deepEqual(parseResponse(response, 2, PORT), { externalPort: PORT, lifetimeSeconds: 120 });
  assert.equal(parseResponse(response, 2, 6784), undefined);
  assert.equal(parseResponse(response.fill(2, 3, 4), 2, PORT), null);
});
