/** Schemas of JSON request bodies. The messages are for users. Types: api/workloads.ts. */
import { z } from 'zod';
import { MAX_TOKEN_SECONDS } from '../../api/join-token-request.js';
import { MAX_PEERS_PER_REQUEST } from '../../api/limits.js';

export const joinTokenRequest = z.strictObject({
  seconds: z
    .number('expected a number of seconds')
    .min(1, 'expected at least 1 second')
    .max(MAX_TOKEN_SECONDS, 'expected at most a year'),
  uses: z
    .int('expected a number of hosts, or null')
    .min(1, 'expected at least 1 host')
    .max(1_000_000)
    .nullable(),
});

const peerNames = z
  .array(z.string('expected a peer name').max(17, 'expected a peer name'))
  .max(MAX_PEERS_PER_REQUEST, `expected at most ${MAX_PEERS_PER_REQUEST} hosts`);

export const changeMembersRequest = z.strictObject({
  remove: peerNames,
  back: peerNames.default([]),
});
