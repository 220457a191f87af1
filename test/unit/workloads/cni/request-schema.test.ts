/** Tests validation of requests from the CNI plugin. */
import assert from 'node:assert/strict';
import { describe, it } from 'node:test';
import { cniRequestSchema } from '../../../../workloads/cni/http-routes.ts';

const request = (containerId: string): boolean =>
  cniRequestSchema.safeParse({
    plugin: 'weave-net',
    command: 'DEL',
    containerId,
    netns: '',
    ifName: 'eth0',
    config: {},
  }).success;

describe('CNI request validation', () => {
  it('CNI request validation accepts container IDs that the CNI specification allows', () => {
    for (const id of ['', 'a', '0b71fe', 'pod-1.example_x']) assert.equal(request(id), true, id);
  });

  it('CNI request validation rejects malformed container IDs and reserved IDs such as weave:expose', () => {
    for (const id of ['weave:expose', 'cni:a:eth0', '-a', '../x', 'a b', 'x'.repeat(129)]) {
      assert.equal(request(id), false, id);
    }
  });
});
