CREATE TABLE bookings (number integer, amount text, day text, handled_by text);
CREATE TABLE rates (number integer, valid_from bigint, handled_by text);
