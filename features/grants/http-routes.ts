/** Defines the HTTP API route for `weave grant`. */
import * as z from 'zod';
import { GrantEndpoints } from '../../lib/api/allow-and-route-endpoints.js';
import { RequestError } from '../../lib/core/errors.js';
import { parseGrantSubject } from '../../lib/core/grant.js';
import { createPostRoute, type Route } from '../../lib/core/http/io/route-helpers.js';
import type { GrantService } from './grant-service.js';

const request = z.strictObject({
  host: z.string().max(300),
  subjects: z.array(z.string().max(300)).max(1000),
  action: z.enum(['add', 'remove']),
});

export const createGrantRoutes = (service: GrantService | null, domain: string): Route[] => [
  createPostRoute(GrantEndpoints.change, request, ({ host, subjects, action }) => {
    if (service === null) {
      const text = 'grants do not apply on Kubernetes, or in a network without a password';
      throw new RequestError('grant-refused', text, 409);
    }
    const parsed = subjects.map((text) => parseGrantSubject(text, domain));
    return { changed: service.change(host, parsed, action === 'add') };
  }),
];
