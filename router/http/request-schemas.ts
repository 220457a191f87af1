/** Schemas of JSON request bodies. The messages are for users. Types: api/workloads.ts. */
import { z } from 'zod';
import { MAX_TOKEN_SECONDS } from '../../api/join-token-request.js';
import {
  MAX_ADDRESSES_PER_REQUEST,
  MAX_NAMES_PER_REQUEST,
  MAX_PEERS_PER_REQUEST,
  MAX_TARGET_CHARS,
} from '../../api/limits.js';
import { ADDRESS_FORM } from '../../api/workloads.js';

const EXPECTED = 'expected an address with prefix, 10.2.1.5/24, or net:default or net:10.2.1.0/24';
const addressText = z.string(EXPECTED).regex(ADDRESS_FORM, EXPECTED);
const targetText = z
  .string('expected the name or path of a network namespace, a process id or a container id')
  .min(1, 'expected the name or path of a network namespace, a process id or a container id')
  .max(MAX_TARGET_CHARS, `expected at most ${MAX_TARGET_CHARS} characters`);
const addressList = z
  .array(addressText, 'expected a list of addresses')
  .max(MAX_ADDRESSES_PER_REQUEST, `expected at most ${MAX_ADDRESSES_PER_REQUEST} addresses`);

/** Only limits the length. The syntax is checked later. */
const nameText = z.string().min(1, 'expected a name').max(254, 'expected at most 254 characters');

export const attachRequest = z.strictObject({
  target: targetText,
  addresses: addressList,
  options: z
    .strictObject({
      multicastRoute: z.boolean().default(true),
      gateway: z.boolean().default(false),
      anycast: z.boolean().default(false),
      names: z
        .array(nameText, 'expected a list of names')
        .max(MAX_NAMES_PER_REQUEST)
        .nullable()
        .default([]),
      hosts: z
        .strictObject({
          own: z.boolean(),
          others: z
            .array(
              z.string().regex(/^[\da-f.:]+\t[\w.-]{1,254}$/i, 'expected a line of /etc/hosts'),
            )
            .max(MAX_NAMES_PER_REQUEST),
        })
        .nullable()
        .default(null),
    })
    .default({ multicastRoute: true, gateway: false, anycast: false, names: [], hosts: null }),
});

export const detachRequest = z.strictObject({ target: targetText, addresses: addressList });

export const exposeRequest = z.strictObject({
  addresses: addressList,
  masquerade: z.boolean().default(true),
  anycast: z.boolean().default(false),
});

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

export const hideRequest = z.strictObject({ addresses: addressList });
