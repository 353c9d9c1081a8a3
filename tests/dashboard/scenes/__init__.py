"""What `tests/dashboard/pictures.py` needs to stage a mesh and to photograph its dashboard."""
