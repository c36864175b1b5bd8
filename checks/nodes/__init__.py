"""Checks of servers, hosts, containers and logs."""
