"""Turns evidence into answers: findings, the timeline, and the path of one request."""
