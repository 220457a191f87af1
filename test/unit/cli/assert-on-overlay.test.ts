/** Tests which addresses `weave ping` and `weave trace` refuse to probe. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { assertOnOverlay } from '../../../cli/assert-on-overlay.ts';
import type { CommandContext } from '../../../cli/command-interface.ts';
import { fake } from '../../support/context.ts';

test('a deleted DNS entry does not make an address part of the overlay', async () => {
  const address = '192.0.2.9';
  const call = async () => ({ attachments: [], milliseconds: null });
  const check = (tombstone: number) =>
    assertOnOverlay(
      fake({ address, peer: null, label: address }),
      fake({
        ipam: { range: '10.32.0.0/12' },
        dns: { entries: [{ address, containerId: 'web', tombstone }] },
      }),
      fake<CommandContext>({ router: { call: call as never } }),
    );
  await check(0);
  await assert.rejects(check(1), /outside the overlay's subnets/);
});
