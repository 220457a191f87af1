/** Changes of the host's network are noticed, also after a time without file descriptors. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { NetworkWatch } from '../../../../router/peers/network-watch.js';

/** Ends the pause after a change. */
const ROUNDS = 3;

test('a failure does not end the watch, and what happened meanwhile is noticed', () => {
  const kernel = { addresses: ['192.0.2.1', '192.0.2.2'], hasNews: false, isFull: false };
  const check = (): void => {
    if (kernel.isFull) throw new Error('EMFILE');
  };
  const changes: string[][] = [];
  const watch = new NetworkWatch(
    {
      onChange: (lost) => changes.push([...lost]),
    },
    {
      openEvents: () => {
        check();
        const take = (): boolean => {
          check();
          const { hasNews } = kernel;
          kernel.hasNews = false;
          return hasNews;
        };
        return { take, close: () => {} };
      },
      localAddresses: () => {
        check();
        return new Set(kernel.addresses);
      },
    },
  );
  const look = (): void => {
    for (let i = 0; i < ROUNDS; i++) watch.look();
  };
  look();
  assert.deepEqual(changes, []);
  Object.assign(kernel, { hasNews: true, addresses: ['192.0.2.2'] });
  look();
  assert.deepEqual(changes, [['192.0.2.1']]);
  kernel.isFull = true;
  assert.throws(look, /EMFILE/);
  Object.assign(kernel, { isFull: false, addresses: ['192.0.2.3'] });
  look();
  assert.deepEqual(changes, [['192.0.2.1'], ['192.0.2.2']]);
  look();
  assert.equal(changes.length, 2);
});
