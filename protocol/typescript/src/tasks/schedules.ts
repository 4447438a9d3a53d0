// Recurring tasks.

import type { Payload } from "@nats-io/nats-core";
import { checkChoice, checkInteger, checkOptions, checkText } from "../core/checks.js";
import { OutgoingHeaders } from "../core/header-block.js";
import { DURATION_MAX, parseTime } from "../core/headers.js";
import type { Limit } from "../core/time.js";
import { checkCapability, Name } from "./names.js";
import type { Request, Requester } from "./requester.js";
import { Submission, type SubmitOptions, TASK_OPTIONS } from "./submission.js";

export interface ScheduleOptions extends Omit<SubmitOptions, "id" | "delay" | "start"> {
  /** Identifies the schedule within its capability. */
  name: string;
  /** Five fields, six with seconds first, or a form such as `@daily` or `@every 10m`. */
  cron: string;
  /** Such as `Europe/Berlin`. The default is UTC. */
  timeZone?: string | undefined;
  /** `skip` skips a time while an earlier task of the schedule is unfinished. The default is `allow`. */
  overlap?: "allow" | "skip" | undefined;
  /** Milliseconds from each submission. */
  deadline?: number | undefined;
}

export interface Schedule {
  name: string;
  capability: string;
  cron: string;
  timeZone: string | undefined;
  next: Date | undefined;
  tenant?: string;
  overlap?: "skip";
  /** The user that has created or last replaced the schedule. */
  author?: string;
  /** Why the schedule submits nothing: its author was removed, or has lost the permission. */
  stopped?: string;
}

interface ScheduleJson extends Omit<Schedule, "timeZone" | "next"> {
  time_zone?: string;
  next?: string;
}

export async function schedule(
  requester: Requester,
  capability: string,
  input: Payload,
  options: ScheduleOptions,
): Promise<Schedule> {
  checkOptions(options, ["name", "cron", "timeZone", "overlap", ...TASK_OPTIONS, "timeout", "signal"]);
  const { name, cron, timeZone, overlap, ...submitOptions } = options;
  checkChoice("overlap", overlap, ["allow", "skip"]);
  const skips = overlap === "skip";
  checkText("cron", cron, /^[ -~]+$/, "such as '0 9 * * *' or '@every 10m'");
  checkText("timeZone", timeZone ?? "UTC", /^[!-~]+$/, "such as Europe/Berlin");
  checkInteger("the deadline of a schedule", options.deadline, 1, DURATION_MAX);
  const submission = new Submission(capability, input, submitOptions);
  const headers = submission
    .prepare()
    .put("Task-Schedule", new Name("schedule", name).token)
    .put("Task-Cron", cron)
    .put("Task-Overlap", skips ? overlap : undefined)
    .put("Task-Time-Zone", timeZone);
  headers.delete("Task-Id");
  const { data, limit } = submission;
  const request: Request = { verb: "schedule", capability, headers: () => headers, data, retry: "write" };
  return parse((await requester.ask(request, limit)).message.json());
}

export async function unschedule(
  requester: Requester,
  capability: string,
  name: string,
  limit: Limit,
): Promise<boolean> {
  checkCapability(capability);
  const headers = new OutgoingHeaders().put("Task-Schedule", new Name("schedule", name).token);
  const request: Request = { verb: "unschedule", capability, headers: () => headers, retry: "write" };
  return (await requester.ask(request, limit)).message.json<{ removed: boolean }>().removed;
}

export async function listSchedules(
  requester: Requester,
  capability: string | undefined,
  limit: Limit,
): Promise<Schedule[]> {
  if (capability !== undefined) checkCapability(capability);
  const found: Schedule[] = [];
  let cursor: string | undefined;
  const headers = (): OutgoingHeaders => new OutgoingHeaders().put("Task-Cursor", cursor);
  const request: Request = { verb: "schedules", capability, headers, retry: "always" };
  do {
    const reply = await requester.ask(request, limit);
    const page = reply.message.json<{ schedules: ScheduleJson[]; cursor?: string }>();
    found.push(...page.schedules.map(parse));
    cursor = page.cursor;
  } while (cursor !== undefined);
  return found;
}

function parse({ time_zone, next, ...rest }: ScheduleJson): Schedule {
  return { ...rest, timeZone: time_zone, next: parseTime(next) };
}
