/** Tests that an eventfd wakes up a poll. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { EventFd } from '../../../../lib/sys/eventfd.ts';
import { POLLIN, PollSet } from '../../../../lib/sys/poll.ts';

test('a signalled eventfd stays readable until it is cleared', (t) => {
  const event = EventFd.create();
  t.after(() => event.close());
  const poll = new PollSet([-1, event.fd]);
  assert.equal(poll.wait(0), 0);
  event.signal();
  event.signal();
  assert.equal(poll.wait(1000), 1);
  assert.equal(poll.readyEvents(0), 0);
  assert.equal(poll.readyEvents(1), POLLIN);
  event.clear();
  assert.equal(poll.wait(0), 0);
});
