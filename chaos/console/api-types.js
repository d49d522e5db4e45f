// Generates the types of the JSON routes from the OpenAPI description that a running cluster serves.

import { mkdirSync, writeFileSync } from "node:fs";
import openapiTS, { astToString } from "openapi-typescript";
import { startDemo } from "./harness.js";

const demo = await startDemo();
try {
  const description = await (await fetch(`${demo.console}openapi.json`)).text();
  // A response has every field. Only the few that the proto files mark as optional can be absent.
  const types = await openapiTS(description, { propertiesRequiredByDefault: true });
  mkdirSync(new URL("generated", import.meta.url), { recursive: true });
  writeFileSync(new URL("generated/openapi.d.ts", import.meta.url), astToString(types));
} finally {
  await demo.stop();
}
