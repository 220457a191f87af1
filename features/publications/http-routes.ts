/** Defines the HTTP API routes for `weave publish`, and for its check in `weave doctor`. */
import * as z from 'zod';
import { PublicationEndpoints } from '../../lib/api/allow-and-route-endpoints.ts';
import { createPostRoute, type Route } from '../../lib/core/http/io/route-helpers.ts';
import { refusal } from './parse-ends.ts';
import type { PublicationCommands } from './publication-commands.ts';

const end = z.string().max(300);
const request = z.strictObject({
  from: end,
  to: end.optional(),
  action: z.enum(['add', 'remove']),
});

export const createPublicationRoutes = (commands: PublicationCommands | null): Route[] => [
  createPostRoute(
    PublicationEndpoints.change,
    request,
    (body) => {
      if (commands !== null) return commands.change(body);
      throw refusal('ports cannot be published on Kubernetes, or in a network without a password');
    },
    { mayBlock: true },
  ),
  createPostRoute(
    PublicationEndpoints.check,
    z.strictObject({ from: end.optional() }),
    async ({ from }) => ({ checks: (await commands?.check(from)) ?? [] }),
    { mayBlock: true },
  ),
];
